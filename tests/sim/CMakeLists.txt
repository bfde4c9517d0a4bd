# This library adds checkers, scripts, faults of hosts, drawn runs and saved runs to paceline/sim. No program for users links it.
paceline_glob(sources *.cc)
list(REMOVE_ITEM sources swarm.cc)
add_library(paceline_checked_sim STATIC)
paceline_sources(paceline_checked_sim ${sources})
target_link_libraries(paceline_checked_sim PUBLIC paceline_sim PRIVATE nlohmann_json::nlohmann_json)
# The arithmetic of the checkers must round as the servers' does.
target_compile_options(paceline_checked_sim PRIVATE -ffp-contract=off)
# GCC 12 wrongly takes a variant inside a moved variant for uninitialized.
target_compile_options(paceline_checked_sim PRIVATE $<$<CXX_COMPILER_ID:GNU>:-Wno-maybe-uninitialized>)
if(TARGET common_headers)
  target_precompile_headers(paceline_checked_sim REUSE_FROM common_headers)
endif()

foreach(test sim_test compare_test)
  target_link_libraries(${test} PRIVATE paceline_checked_sim)
  # As in paceline_module(), the linker must see the optimised templates first.
  target_link_options(${test} PRIVATE $<TARGET_OBJECTS:paceline_checked_sim>)
endforeach()

add_executable(paceline-swarm swarm.cc)
target_link_libraries(paceline-swarm PRIVATE paceline_checked_sim)
