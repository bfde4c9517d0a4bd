set_source_files_properties(products.cc weighted_sum.cc PROPERTIES COMPILE_OPTIONS "-O3;-fno-math-errno")
# No public header includes Eigen, so users do not need it.
paceline_module(coding DEPS base LINK $<BUILD_INTERFACE:Eigen3::Eigen>)
# Every clone (vector_clones.h) must round alike, so the compiler may not fuse multiply and add.
target_compile_options(paceline_coding PRIVATE -ffp-contract=off)
if(TARGET coding_test)
  target_compile_definitions(coding_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
  # These tests compute with Eigen, which is very slow without inlining.
  target_compile_options(coding_test PRIVATE -O1)
  set_target_properties(coding_test PROPERTIES DISABLE_PRECOMPILE_HEADERS ON)  # They are for -O0.
endif()
