paceline_module(protocol DEPS base
  HEADERS codec.h frame.h handshake.h messages.h
  SOURCES codec.cc frame.cc handshake.cc
  LINK OpenSSL::Crypto
  TESTS codec_test.cc frame_test.cc handshake_test.cc corpus_test.cc
  FUZZERS codec_fuzz.cc frame_fuzz.cc handshake_fuzz.cc)

if(BUILD_TESTING)
  target_compile_definitions(protocol_test PRIVATE
    PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
