paceline_module(ps DEPS core LINK nlohmann_json::nlohmann_json)
if(TARGET ps_test)
  target_compile_definitions(ps_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
