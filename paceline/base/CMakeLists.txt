set_source_files_properties(finite.cc PROPERTIES COMPILE_OPTIONS "-O3;-ffp-contract=off")
if(NOT PACELINE_RUNTIME)  # The policies and the codes do not need Boost.
  set(files_with_boost printable* utf8.*)
endif()
paceline_module(base EXCEPT hash.* json.* ${files_with_boost} TEST_LINK paceline_hash paceline_json)
# The kernels are only headers. processing/ compiles them for the CPU.
file(GLOB kernels CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/paceline/kernels/*.h)
target_sources(paceline_base PUBLIC FILE_SET HEADERS FILES ${kernels})
# These two are separate modules, so that the policies and the codes need neither OpenSSL nor a JSON library.
if(PACELINE_RUNTIME)
  paceline_module(hash DEPS base ONLY hash.* LINK OpenSSL::Crypto)
  paceline_module(json DEPS base ONLY json.* LINK_PUBLIC nlohmann_json::nlohmann_json)
endif()
if(TARGET json_fuzz)
  target_link_libraries(json_fuzz PRIVATE paceline_json)
endif()
if(BUILD_TESTING)
  target_compile_definitions(base_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
