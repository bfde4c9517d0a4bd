paceline_module(runtime DEPS core coded lockstep cluster os net store cuda report LINK Threads::Threads LINK_PUBLIC nlohmann_json::nlohmann_json)
if(BUILD_TESTING)
  target_compile_definitions(runtime_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
