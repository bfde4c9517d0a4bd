paceline_module(store DEPS os ps agent net LINK_PUBLIC nlohmann_json::nlohmann_json)
if(BUILD_TESTING)
  target_compile_definitions(store_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
