paceline_module(report DEPS os core lockstep store LINK_PUBLIC nlohmann_json::nlohmann_json)
if(BUILD_TESTING)
  target_compile_definitions(report_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
