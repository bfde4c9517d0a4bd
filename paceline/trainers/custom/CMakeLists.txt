# This module implements the public header paceline/worker.h.
paceline_module(worker DEPS runtime)
install(FILES ../../worker.h DESTINATION ${CMAKE_INSTALL_INCLUDEDIR}/paceline)
