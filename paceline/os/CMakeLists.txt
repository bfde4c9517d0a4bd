paceline_module(os DEPS base LINK Threads::Threads ${CMAKE_DL_LIBS})
