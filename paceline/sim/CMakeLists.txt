paceline_module(sim DEPS base sync optim protocol core coded
  HEADERS scenario.h simulate.h speed.h
  SOURCES cluster.cc cluster_checks.cc cluster_processes.cc draw.cc network.cc quadratic.cc scenario_file.cc simulate.cc speed.cc
          sync_checker.cc transfers.cc update_checker.cc
  LINK nlohmann_json::nlohmann_json
  TESTS coded_test.cc engine_test.cc faults_test.cc resume_test.cc speed_test.cc swarm_test.cc transfers_test.cc)
# The arithmetic of the checkers must round as the servers' does.
target_compile_options(paceline_sim PRIVATE -ffp-contract=off)

add_executable(paceline-swarm swarm.cc)
target_link_libraries(paceline-swarm PRIVATE paceline_sim)
