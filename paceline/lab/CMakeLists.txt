# The laboratory: `paceline sim` and the other commands that need the simulator or linear algebra.

# Cluster files, comparisons and advice. This part is as pure as the simulator.
paceline_module(compare DEPS sim
  HEADERS advise.h cluster_spec.h compare.h replay.h
  SOURCES advise.cc cluster_file.cc cluster_spec.cc compare.cc compare_json.cc decision_reader.cc profiles.cc replay.cc traces.cc
  LINK nlohmann_json::nlohmann_json
  TESTS cluster_fuzz.cc cluster_spec_test.cc compare_test.cc simulate_test.cc
  FUZZERS cluster_fuzz.cc)
if(TARGET compare_test)
  target_compile_definitions(compare_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()

# What trains in the simulator: the commands', and Python's.
add_library(paceline_training STATIC run_counter.cc training.cc)
set_target_properties(paceline_training PROPERTIES POSITION_INDEPENDENT_CODE ON)
target_link_libraries(paceline_training PUBLIC paceline_cli paceline::native paceline::compare)

add_library(paceline_lab STATIC barrier_searches.cc cmd_advise.cc cmd_code.cc cmd_codes.cc cmd_replay.cc cmd_sim.cc cmd_zipline.cc
            code_dump.cc code_question.cc comparison_report.cc laboratory.cc program.cc)
target_link_libraries(paceline_lab PUBLIC paceline_training paceline::coding PRIVATE Eigen3::Eigen)
if(PACELINE_SANITIZE)  # it prints: nothing here is worth the time to optimise it
  target_compile_options(paceline_training PRIVATE -O0)
  target_compile_options(paceline_lab PRIVATE -O0)
endif()

paceline_program(paceline-lab main.cc)
target_link_libraries(paceline-lab PRIVATE paceline_lab)
if(PACELINE_TORCH)  # for models that need it
  add_executable(paceline-lab-torch torch_main.cc)
  target_link_libraries(paceline-lab-torch PRIVATE paceline_lab paceline::train)
  install(TARGETS paceline-lab-torch DESTINATION ${CMAKE_INSTALL_BINDIR})
endif()

if(BUILD_TESTING)
  add_executable(lab_test barrier_searches_test.cc comparison_report_test.cc)
  target_link_libraries(lab_test PRIVATE paceline_lab GTest::gmock_main)
  include(GoogleTest)
  gtest_discover_tests(lab_test DISCOVERY_TIMEOUT 120 PROPERTIES LABELS "unit;lab" TIMEOUT 600)
endif()
