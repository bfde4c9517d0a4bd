paceline_module(protocol DEPS base
  HEADERS codec.h frame.h handshake.h messages.h
  SOURCES codec.cc frame.cc handshake.cc
  LINK OpenSSL::Crypto protobuf::libprotobuf-lite
  TESTS codec_test.cc frame_test.cc handshake_test.cc corpus_test.cc
  FUZZERS codec_fuzz.cc frame_fuzz.cc handshake_fuzz.cc)

# Only codec.cc sees the generated header, as "paceline/protocol/paceline.pb.h" below the build folder.
protobuf_generate(TARGET paceline_protocol PROTOS ${CMAKE_CURRENT_SOURCE_DIR}/paceline.proto)
target_include_directories(paceline_protocol SYSTEM PRIVATE ${PROJECT_BINARY_DIR})
set_source_files_properties(${CMAKE_CURRENT_BINARY_DIR}/paceline.pb.cc
  PROPERTIES COMPILE_OPTIONS -w)
if(BUILD_TESTING)
  target_compile_definitions(protocol_test PRIVATE
    PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
