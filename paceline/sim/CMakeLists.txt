paceline_module(sim DEPS core coded lockstep agent EXCEPT swarm.cc LINK nlohmann_json::nlohmann_json)
# The arithmetic of the checkers must round as the servers' does.
target_compile_options(paceline_sim PRIVATE -ffp-contract=off)
# GCC 12 wrongly takes a variant inside a moved variant for uninitialized.
target_compile_options(paceline_sim PRIVATE $<$<CXX_COMPILER_ID:GNU>:-Wno-maybe-uninitialized>)

if(TARGET sim_test)
  target_compile_definitions(sim_test PRIVATE PACELINE_SCENARIOS="${PROJECT_SOURCE_DIR}/tests/scenarios")
  set_tests_properties(sim PROPERTIES COST 100)  # The longest test starts first.
endif()

add_executable(paceline-swarm swarm.cc)
target_link_libraries(paceline-swarm PRIVATE paceline_sim)
