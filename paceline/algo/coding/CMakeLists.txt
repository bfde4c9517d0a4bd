set_source_files_properties(weighted_sum.cc PROPERTIES COMPILE_OPTIONS "-O3;-fno-math-errno")
# No public header includes Eigen, so users do not need it.
paceline_module(coding DEPS base LINK $<BUILD_INTERFACE:Eigen3::Eigen>)
# Every clone (vector_clones.h) must round alike, so the compiler may not fuse multiply and add.
target_compile_options(paceline_coding PRIVATE -ffp-contract=off)
if(TARGET coding_test)
  # The linker prefers the tests' copies of Eigen's functions to the library's, so they must be fast too.
  target_compile_options(coding_test PRIVATE -O1)
  set_target_properties(coding_test PROPERTIES DISABLE_PRECOMPILE_HEADERS ON)  # They are for -O0.
endif()
if(PACELINE_SANITIZE MATCHES undefined)
  # These checks double the time that Eigen takes to compile. The address sanitizer stays on.
  set_source_files_properties(${CMAKE_CURRENT_BINARY_DIR}/paceline_coding_unit.cc ${CMAKE_CURRENT_BINARY_DIR}/coding_test_unit.cc
    PROPERTIES COMPILE_OPTIONS "-fno-sanitize=alignment,null,object-size,pointer-overflow,vptr")
endif()
