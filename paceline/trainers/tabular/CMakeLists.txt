paceline_module(tabular DEPS catalog core LINK nlohmann_json::nlohmann_json)
target_compile_options(paceline_tabular PRIVATE -idirafter${BEAST_INCLUDE_DIR})  # The folder of Boost.
if(CMAKE_BUILD_TYPE STREQUAL Quick)
  target_compile_options(paceline_tabular PRIVATE -O1)  # The CSV parser is very slow without inlining.
endif()
if(TARGET tabular_test)
  target_compile_definitions(tabular_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
