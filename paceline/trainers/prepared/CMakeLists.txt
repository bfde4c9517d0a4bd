paceline_module(prepared DEPS tabular images store LINK nlohmann_json::nlohmann_json)
if(TARGET prepared_test)
  target_compile_definitions(prepared_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
