paceline_module(images DEPS catalog os LINK JPEG::JPEG PNG::PNG)
if(CMAKE_BUILD_TYPE STREQUAL Quick)
  target_compile_options(paceline_images PRIVATE -O1)  # The loops over pixels are slow without inlining.
endif()
if(TARGET images_test)
  target_compile_definitions(images_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
