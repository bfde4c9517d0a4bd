# Pure and of one thread: the thread sanitizer has nothing to see here.
if(NOT PACELINE_SANITIZE MATCHES thread)
  set(tests TESTS code_test.cc codes_test.cc low_rank_test.cc layered_test.cc)
endif()
paceline_module(coding DEPS base
  HEADERS code.h encode.h layered.h low_rank_options.h options.h ranks.h registry.h survivor_sets.h weighted_sum.h
  SOURCES approximate.cc code.cc crc.cc cyclic_mds.cc encode.cc frames.cc frc.cc
    grouped.cc groups.cc heterogeneous.cc layered.cc linear_code.cc low_rank.cc low_rank_options.cc mixing.cc options.cc
    placement.cc registry.cc sketch.cc survivor_sets.cc trial.cc uncoded.cc
    weighted_sum.cc ye_abbe.cc
  ${tests}
  # In no header that is installed: users need not have it.
  LINK $<BUILD_INTERFACE:Eigen3::Eigen>)
# No contraction to fused multiply-add: every clone (vector_clones.h) must round alike.
target_compile_options(paceline_coding PRIVATE -ffp-contract=off)
set_source_files_properties(weighted_sum.cc PROPERTIES COMPILE_OPTIONS "-O3;-fno-math-errno")
# What Eigen makes of "undefined" takes twice the time to compile; "address" stays.
if(PACELINE_SANITIZE MATCHES undefined)
  set_source_files_properties(frames.cc grouped.cc layered.cc linear_code.cc low_rank.cc mixing.cc placement.cc
    sketch.cc trial.cc crc.cc codes_test.cc low_rank_test.cc layered_test.cc PROPERTIES COMPILE_OPTIONS "-fno-sanitize=undefined")
endif()
