paceline_module(parameter_server DEPS core LINK nlohmann_json::nlohmann_json)
if(TARGET parameter_server_test)
  target_compile_definitions(parameter_server_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
