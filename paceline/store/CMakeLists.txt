paceline_module(store DEPS os ps agent net LINK_PUBLIC nlohmann_json::nlohmann_json)

find_path(TOML_INCLUDE_DIR toml++/toml.h)
if(NOT TOML_INCLUDE_DIR)  # Ubuntu 22.04 has no package of it.
  message(NOTICE "toml++ is not installed, so CMake downloads it. To use your own copy, set TOML_INCLUDE_DIR.")
  include(FetchContent)
  FetchContent_Declare(toml URL https://github.com/marzer/tomlplusplus/archive/refs/tags/v3.4.0.tar.gz
    URL_HASH SHA256=8517f65938a4faae9ccf8ebb36631a38c1cadfb5efa85d9a72e15b9e97d25155 SOURCE_SUBDIR include)
  FetchContent_MakeAvailable(toml)
  set(TOML_INCLUDE_DIR ${toml_SOURCE_DIR}/include)
endif()
target_include_directories(paceline_store SYSTEM PRIVATE ${TOML_INCLUDE_DIR})

if(BUILD_TESTING)
  target_compile_definitions(store_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
