# The static libgcc has the conversion to _Float16, which the shared one of Rocky 9 lacks.
paceline_module(store DEPS os parameter_server cluster net LINK gcc LINK_PUBLIC nlohmann_json::nlohmann_json)

paceline_header_library(paceline_store NAME tomlplusplus HEADER toml++/toml.h
  URL https://github.com/marzer/tomlplusplus/archive/refs/tags/v3.4.0.tar.gz
  SHA256 8517f65938a4faae9ccf8ebb36631a38c1cadfb5efa85d9a72e15b9e97d25155)

if(BUILD_TESTING)
  target_compile_definitions(store_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
