paceline_module(store DEPS core net
  HEADERS checkpoint.h line_file.h run_folder.h run_spec.h
  SOURCES checkpoint.cc line_file.cc run_folder.cc run_spec.cc
  LINK_PUBLIC nlohmann_json::nlohmann_json
  TESTS checkpoint_test.cc run_folder_test.cc run_spec_test.cc)
