paceline_module(tabular DEPS catalog json os LINK ZLIB::ZLIB)
if(TARGET tabular_test)
  target_compile_definitions(tabular_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
