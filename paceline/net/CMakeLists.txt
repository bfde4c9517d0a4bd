paceline_module(net ONE_UNIT DEPS protocol base
  HEADERS event_loop.h fd.h gate.h pool.h tls.h transport.h
  SOURCES address.cc connection.cc event_loop.cc gate.cc pool.cc shared_memory.cc stream.cc tls.cc transport.cc
  LINK OpenSSL::SSL OpenSSL::Crypto Threads::Threads
  TESTS event_loop_test.cc gate_test.cc pool_test.cc transport_test.cc tls_test.cc)

# Asio 1.22 does not see that Clang has coroutines.
target_compile_definitions(paceline_net PRIVATE ASIO_HAS_CO_AWAIT=1)
if(PACELINE_SANITIZE MATCHES thread)
  # The sanitizer does not know fences. Asio's are for handlers on several threads; a loop has one.
  target_compile_definitions(paceline_net PRIVATE ASIO_DISABLE_FENCED_BLOCK)
endif()
