paceline_module(runtime DEPS core net store report
  HEADERS compute.h driver.h entrance.h job.h joiner.h launcher.h launcher_class.h load_codes.h log.h member.h process.h
    recorder.h role_process.h run_process.h saver.h standby.h
  SOURCES driver.cc entrance.cc job.cc joiner.cc launcher.cc launcher_losses.cc load_codes.cc log.cc member.cc process.cc
    recorder.cc role_process.cc run_process.cc saver.cc standby.cc
  LINK Threads::Threads ${CMAKE_DL_LIBS}
  LINK_PUBLIC nlohmann_json::nlohmann_json
  TESTS driver_test.cc entrance_test.cc launcher_test.cc process_test.cc)
