paceline_module(net DEPS protocol os base LINK OpenSSL::SSL OpenSSL::Crypto Threads::Threads)

# monitoring/server/http.cc and the tests use Asio too. The linker keeps one copy of each inline function, so
# all of them need the same definitions. Boost 1.74 does not see that Clang has coroutines.
target_compile_definitions(paceline_net PUBLIC $<BUILD_INTERFACE:BOOST_ASIO_HAS_CO_AWAIT=1>)
if(PACELINE_SANITIZE MATCHES thread)
  # The sanitizer does not know fences. Asio's are for handlers on several threads; a loop has one.
  target_compile_definitions(paceline_net PUBLIC BOOST_ASIO_DISABLE_FENCED_BLOCK)
endif()
if(BUILD_TESTING)
  target_compile_definitions(net_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
