# tests/sim adds the checkers and the drawn runs to sim_test.
paceline_module(sim DEPS core coded lockstep cluster LINK nlohmann_json::nlohmann_json)
# A seed must give the same numbers on every machine.
target_compile_options(paceline_sim PRIVATE -ffp-contract=off)
# GCC 12 wrongly takes a variant inside a moved variant for uninitialized.
target_compile_options(paceline_sim PRIVATE $<$<CXX_COMPILER_ID:GNU>:-Wno-maybe-uninitialized>)

if(TARGET sim_test)
  target_compile_definitions(sim_test PRIVATE PACELINE_SCENARIOS="${PROJECT_SOURCE_DIR}/tests/scenarios"
    PACELINE_TRANSCRIPTS="${PROJECT_SOURCE_DIR}/tests/transcripts")
  set_tests_properties(sim PROPERTIES COST 100)  # The longest test starts first.
endif()
