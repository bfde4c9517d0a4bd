paceline_module(tabular DEPS catalog json os LINK ZLIB::ZLIB)
target_compile_options(paceline_tabular PRIVATE -idirafter${BEAST_INCLUDE_DIR})  # The folder of Boost.
if(TARGET tabular_test)
  target_compile_definitions(tabular_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
