paceline_module(store DEPS core runtime
  HEADERS checkpoint.h config.h json_field.h line_file.h load_codes.h run_folder.h
  SOURCES checkpoint.cc config.cc line_file.cc load_codes.cc run_folder.cc
  LINK_PUBLIC nlohmann_json::nlohmann_json
  LINK ${CMAKE_DL_LIBS}
  TESTS checkpoint_test.cc config_test.cc run_folder_test.cc)
