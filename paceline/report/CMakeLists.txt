paceline_module(report DEPS core store
  HEADERS chart.h json_field.h report.h summary.h table.h throughput.h trace.h
  SOURCES chart.cc report.cc summary.cc table.cc throughput.cc trace.cc
  LINK_PUBLIC nlohmann_json::nlohmann_json
  TESTS report_test.cc summary_test.cc)
