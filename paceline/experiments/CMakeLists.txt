# paceline-experiments has `paceline sim` and the other commands that need the simulator.
set(commands barrier_searches* cmd_* code_* commands.h setup.* program.cc run_counter.* training.*)

# Cluster files and comparisons are as pure as the simulator.
paceline_module(compare DEPS sim report EXCEPT ${commands} jemalloc_settings.cc *main.cc LINK nlohmann_json::nlohmann_json
  TEST_SOURCES ${PROJECT_SOURCE_DIR}/tests/fuzz/experiments/cluster_fuzz.cc)
if(TARGET compare_test)
  target_compile_definitions(compare_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()

paceline_module(experiments DEPS cli compare native dashboard ONLY ${commands} LINK $<BUILD_INTERFACE:Eigen3::Eigen>)

paceline_program(paceline-experiments main.cc)
target_link_libraries(paceline-experiments PRIVATE paceline_experiments)
# jemalloc is optional, and makes large simulations faster. Sanitizers have their own malloc, and a
# portable wheel cannot have it because a build of jemalloc fits only one page size.
find_library(JEMALLOC jemalloc)
if(JEMALLOC AND NOT PACELINE_SANITIZE AND NOT wheel_libraries)
  target_sources(paceline-experiments PRIVATE jemalloc_settings.cc)
  target_link_libraries(paceline-experiments PRIVATE ${JEMALLOC})
endif()
if(PACELINE_TORCH)
  paceline_program(paceline-experiments-torch torch_main.cc)
  target_link_libraries(paceline-experiments-torch PRIVATE paceline_experiments Paceline::train)
endif()
