# The static libgcc has the conversion to _Float16, which the shared one of Rocky 9 lacks.
paceline_module(store DEPS os ps agent net LINK gcc LINK_PUBLIC nlohmann_json::nlohmann_json)

find_path(TOML_INCLUDE_DIR toml++/toml.h)
if(NOT TOML_INCLUDE_DIR)
  message(FATAL_ERROR "toml++ is missing, and Ubuntu 22.04 has no package of it. Install Paceline with conda, as environment.yml says. "
                      "Or unpack toml++ 3.3 or newer, and set the environment variable CMAKE_PREFIX_PATH to its folder.")
endif()
target_include_directories(paceline_store SYSTEM PRIVATE ${TOML_INCLUDE_DIR})

if(BUILD_TESTING)
  target_compile_definitions(store_test PRIVATE PACELINE_CORPUS="${PROJECT_SOURCE_DIR}/tests/corpus")
endif()
