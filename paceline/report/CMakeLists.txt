paceline_module(report DEPS core store runtime
  HEADERS chart.h pace.h report.h summary.h table.h trace.h
  SOURCES chart.cc pace.cc report.cc summary.cc table.cc trace.cc
  LINK_PUBLIC nlohmann_json::nlohmann_json
  TESTS report_test.cc summary_test.cc)
