# The catalogue of models and data: no LibTorch, so that the program `paceline` can show it.
paceline_module(catalog DEPS base
  HEADERS catalog/catalog.h catalog/data.h
  SOURCES catalog/catalog.cc catalog/data.cc
  LINK ZLIB::ZLIB
  TESTS catalog/catalog_test.cc catalog/data_test.cc catalog/data_fuzz.cc
  FUZZERS catalog/data_fuzz.cc)
if(BUILD_TESTING)
  target_compile_definitions(catalog_test PRIVATE
    PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()

# Gradients without LibTorch, for the laboratory. Eigen is in no header: users need not have it.
if(PACELINE_LAB)
  paceline_module(native DEPS catalog core
    HEADERS eigen/native_source.h
    SOURCES eigen/native_source.cc
    LINK $<BUILD_INTERFACE:Eigen3::Eigen>
    TESTS eigen/native_source_test.cc)
  # The same roundings whatever the compiler may fuse; loops over a row as vectors.
  target_compile_options(paceline_native PRIVATE -ffp-contract=off $<$<CONFIG:RelWithDebInfo>:-O3>)
endif()

if(PACELINE_TORCH)
  # All that sees LibTorch.
  paceline_module(train ONE_UNIT DEPS catalog runtime core
    HEADERS libtorch/builtin.h libtorch/model.h libtorch/task.h libtorch/worker_main.h libtorch/worker_program.h
    SOURCES libtorch/model.cc libtorch/task.cc libtorch/worker_program.cc
    LINK_PUBLIC paceline_torch
    TESTS libtorch/train_test.cc
    TEST_LINK paceline_native)
endif()
