# This file has the settings that all targets share, and paceline_module(), which builds a folder.

find_program(CCACHE ccache)
if(CCACHE AND PROJECT_IS_TOP_LEVEL)
  # ccache makes the paths relative, so two clones of the project share their objects.
  set(CMAKE_CXX_COMPILER_LAUNCHER
      ${CMAKE_COMMAND} -E env CCACHE_BASEDIR=${CMAKE_SOURCE_DIR} CCACHE_NOHASHDIR=1 ${CCACHE})
  if(CMAKE_CXX_COMPILER_ID STREQUAL GNU)  # Otherwise ccache keeps no test, because of test_headers.
    list(INSERT CMAKE_CXX_COMPILER_LAUNCHER -1 CCACHE_SLOPPINESS=pch_defines,time_macros)
  endif()
endif()

if(PACELINE_RUNTIME)
  if(PACELINE_TORCH)
    include(paceline_torch)
    if(NOT TARGET paceline_torch)
      message(FATAL_ERROR "LibTorch not found: run tools/setup, or point CMAKE_PREFIX_PATH at it, or "
                          "build without it (-DPACELINE_TORCH=OFF: no paceline-worker)")
    endif()
  endif()
  add_custom_target(programs)
endif()
if(BUILD_TESTING)
  add_custom_target(unit_tests)
endif()

# Every target that links a module gets these settings, also in another project.
add_library(paceline_options INTERFACE)
target_compile_features(paceline_options INTERFACE cxx_std_20)
target_link_libraries(paceline_options INTERFACE tl::expected)
target_include_directories(paceline_options INTERFACE
  $<BUILD_INTERFACE:${PROJECT_SOURCE_DIR}> $<INSTALL_INTERFACE:${CMAKE_INSTALL_INCLUDEDIR}>)
if(PROJECT_IS_TOP_LEVEL)
  # Our libraries and tests get these warnings. Only the developers' presets turn them into errors.
  target_compile_options(paceline_options INTERFACE
    $<BUILD_INTERFACE:-Wall -Wextra -Wpedantic -Wconversion -Wno-missing-field-initializers
      $<$<CXX_COMPILER_ID:Clang>:-Wthread-safety>>)
  # In a unit, a variable may shadow a name of another file, which does no harm.
  if(NOT PACELINE_UNITY)
    target_compile_options(paceline_options INTERFACE $<BUILD_INTERFACE:-Wshadow>)
  elseif(CMAKE_CXX_COMPILER_ID STREQUAL GNU)
    target_compile_options(paceline_options INTERFACE $<BUILD_INTERFACE:-Wshadow=local>)
  endif()
else()
  add_compile_options(-w)  # A parent project's warnings and -Werror are meant for its own code.
endif()
# All machines of a run must round alike, so the compiler may not fuse multiply and add. On x86-64 it
# can do that only in vector clones (vector_clones.h), and their modules forbid it.
if(NOT CMAKE_SYSTEM_PROCESSOR STREQUAL x86_64)
  add_compile_options(-ffp-contract=off)
endif()
if(PACELINE_SANITIZE)
  target_compile_options(paceline_options INTERFACE
    -fsanitize=${PACELINE_SANITIZE} -fno-sanitize-recover=all -fno-omit-frame-pointer)
  target_link_options(paceline_options INTERFACE -fsanitize=${PACELINE_SANITIZE})
endif()
install(TARGETS paceline_options EXPORT PacelineTargets)

# Every build for users is hardened, unless a parent project chooses the flags.
# Some compilers define _FORTIFY_SOURCE themselves.
set(unoptimised -O0)
if(PROJECT_IS_TOP_LEVEL AND NOT CMAKE_BUILD_TYPE STREQUAL Debug)
  add_compile_options(-fPIC -fstack-protector-strong -fstack-clash-protection "SHELL:-U_FORTIFY_SOURCE -D_FORTIFY_SOURCE=3")
  add_link_options(LINKER:-z,relro,-z,now,-z,noexecstack $<$<STREQUAL:$<TARGET_PROPERTY:TYPE>,EXECUTABLE>:-pie>)
  list(APPEND unoptimised -U_FORTIFY_SOURCE -fno-stack-protector)  # Fortified calls need the optimiser.
endif()

if(CMAKE_CXX_COMPILER_ID STREQUAL GNU)
  # GCC collects its garbage only above 1 GB, which few units reach.
  add_compile_options(--param=ggc-min-heapsize=1048576)
  if(BUILD_TESTING)  # All unit tests share these precompiled headers.
    add_library(test_headers OBJECT)
    file(CONFIGURE OUTPUT test_headers.cc CONTENT "")
    target_sources(test_headers PRIVATE ${CMAKE_CURRENT_BINARY_DIR}/test_headers.cc)
    target_compile_options(test_headers PRIVATE ${unoptimised})
    target_link_libraries(test_headers PRIVATE paceline_options GTest::gmock nlohmann_json::nlohmann_json)
    target_precompile_headers(test_headers PRIVATE <chrono> <filesystem> <future> <ranges> <gmock/gmock.h> <nlohmann/json.hpp>)
  endif()
endif()

# paceline_sources(target a.cc b.cc ...)
#
# Compiles the files as one unit. A file alone spends most of its time on the same headers and
# templates as its neighbours, so this is several times faster. In return, the files must give
# different names to the things in their unnamed namespaces.
#
# CMake's own unity build writes absolute paths, with which ccache finds nothing of another clone.
function(paceline_sources target)
  if(NOT PACELINE_UNITY)
    target_sources(${target} PRIVATE ${ARGN})
    return()
  endif()
  set(includes "")
  foreach(source ${ARGN})
    cmake_path(ABSOLUTE_PATH source NORMALIZE)
    get_source_file_property(own_options ${source} COMPILE_OPTIONS)
    if(own_options)
      target_sources(${target} PRIVATE ${source})
    else()
      cmake_path(RELATIVE_PATH source BASE_DIRECTORY ${PROJECT_SOURCE_DIR})
      string(APPEND includes "#include \"${source}\"\n")
    endif()
  endforeach()
  file(CONFIGURE OUTPUT ${target}_unit.cc CONTENT "${includes}")
  target_sources(${target} PRIVATE ${CMAKE_CURRENT_BINARY_DIR}/${target}_unit.cc)
  # These checks take a fifth of the time to compile, and half with Eigen. In tests, and in modules that
  # cast no raw bytes, the address sanitizer finds nearly all that they would.
  if(PACELINE_SANITIZE MATCHES undefined AND NOT PACELINE_FUZZ AND target MATCHES "_(test|coding|sync|parameter_server|cluster|report|dashboard|launch|hosting|cli|sim|compare|experiments)$")
    set_source_files_properties(${CMAKE_CURRENT_BINARY_DIR}/${target}_unit.cc
      PROPERTIES COMPILE_OPTIONS "-fno-sanitize=alignment,null,object-size,pointer-overflow,vptr")
  endif()
  # GCC takes the included files for headers, where an unnamed namespace would be a mistake.
  target_compile_options(${target} PRIVATE $<$<CXX_COMPILER_ID:GNU>:-Wno-subobject-linkage>)
endfunction()

# paceline_header_library(target NAME name HEADER a/b.h URL archive SHA256 checksum)
#
# Lets the target's sources include a header-only library. If the system lacks the library, this
# downloads the archive, which has the header in its top folder or below include/.
function(paceline_header_library target)
  cmake_parse_arguments(ARG "" "NAME;HEADER;URL;SHA256" "" ${ARGN})
  find_path(folder_of_header ${ARG_HEADER} NO_CACHE)
  if(NOT folder_of_header)
    message(NOTICE "${ARG_HEADER} is not installed, so CMake downloads ${ARG_URL}")
    include(FetchContent)
    # That subfolder does not exist, so the library's own CMakeLists.txt does not run.
    FetchContent_Declare(${ARG_NAME} URL ${ARG_URL} URL_HASH SHA256=${ARG_SHA256} SOURCE_SUBDIR none)
    FetchContent_MakeAvailable(${ARG_NAME})
    FetchContent_GetProperties(${ARG_NAME} SOURCE_DIR sources)
    find_path(folder_of_header ${ARG_HEADER} PATHS ${sources} ${sources}/include
              NO_CACHE NO_DEFAULT_PATH NO_CMAKE_FIND_ROOT_PATH REQUIRED)
  endif()
  target_include_directories(${target} SYSTEM PRIVATE ${folder_of_header})
endfunction()

# Lists the sources and headers that match these patterns, in this folder and below. It leaves out
# subfolders that have their own CMakeLists.txt.
function(paceline_glob result)
  set(files "")
  if(ARGN)
    file(GLOB_RECURSE files RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} CONFIGURE_DEPENDS ${ARGN})
  endif()
  list(FILTER files INCLUDE REGEX "\\.(cc|h)$")
  file(GLOB_RECURSE lists RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} CMakeLists.txt)
  list(REMOVE_ITEM lists CMakeLists.txt)
  foreach(each ${lists})
    cmake_path(GET each PARENT_PATH folder)
    list(FILTER files EXCLUDE REGEX "^${folder}/")
  endforeach()
  set(${result} ${files} PARENT_SCOPE)
endfunction()

# Writes libFuzzer's entry point for NAME_fuzz_target.h, which defines fuzz_NAME(std::string_view).
function(paceline_fuzz_main result header name)
  cmake_path(ABSOLUTE_PATH header)
  file(STRINGS ${header} opening REGEX "^namespace " LIMIT_COUNT 1)
  set(main ${CMAKE_CURRENT_BINARY_DIR}/${name}_fuzz.cc)
  file(CONFIGURE OUTPUT ${main} @ONLY CONTENT [[
#include "@header@"
@opening@
extern "C" int LLVMFuzzerTestOneInput(const unsigned char* data, std::size_t size) {
  fuzz_@name@({reinterpret_cast<const char*>(data), size});
  return 0;
}
}
]])
  set(${result} ${main} PARENT_SCOPE)
endfunction()

# paceline_module(sync DEPS base)
#
# Builds the files of this folder: the library paceline_sync (alias Paceline::sync), the program
# sync_test of all *_test.cc, and a fuzzer of each *_fuzz.cc and *_fuzz_target.h in the folder of
# the same name below tests/fuzz. A new file needs no entry anywhere.
#
#   DEPS           modules that this one uses
#   LINK           foreign libraries that the sources need; LINK_PUBLIC if the headers need them too
#   TEST_LINK      libraries that only the tests need
#   TEST_SOURCES   further sources of the test program
#   ONLY, EXCEPT   patterns, if the folder has a second module or a program's main file
function(paceline_module name)
  cmake_parse_arguments(ARG "" "" "DEPS;LINK;LINK_PUBLIC;TEST_LINK;TEST_SOURCES;ONLY;EXCEPT" ${ARGN})
  if(NOT ARG_ONLY)
    set(ARG_ONLY *.cc *.h)
  endif()
  paceline_glob(files ${ARG_ONLY})
  paceline_glob(excepted ${ARG_EXCEPT})
  list(REMOVE_ITEM files "" ${excepted})
  foreach(kind headers tests sources)
    set(${kind} ${files})
  endforeach()
  list(FILTER headers INCLUDE REGEX "\\.h$")
  list(FILTER tests INCLUDE REGEX "_test\\.cc$")
  list(FILTER sources EXCLUDE REGEX "(\\.h|_test\\.cc)$")

  add_library(paceline_${name} STATIC)
  add_library(Paceline::${name} ALIAS paceline_${name})
  paceline_sources(paceline_${name} ${sources})
  set_target_properties(paceline_${name} PROPERTIES EXPORT_NAME ${name} POSITION_INDEPENDENT_CODE ON)
  target_sources(paceline_${name} PUBLIC FILE_SET HEADERS BASE_DIRS ${PROJECT_SOURCE_DIR} FILES ${headers})
  list(TRANSFORM ARG_DEPS PREPEND paceline_)
  target_link_libraries(paceline_${name} PUBLIC paceline_options ${ARG_DEPS} ${ARG_LINK_PUBLIC} PRIVATE ${ARG_LINK})
  install(TARGETS paceline_${name} EXPORT PacelineTargets ARCHIVE DESTINATION ${CMAKE_INSTALL_LIBDIR} FILE_SET HEADERS)
  if(PACELINE_RUNTIME)  # `cmake --install` also needs the libraries that no program links.
    add_dependencies(programs paceline_${name})
  endif()

  # ALL_OBJECTS lists the object files of all modules below this one, and then its own.
  set(objects "")
  foreach(dependency ${ARG_DEPS})
    get_target_property(below ${dependency} ALL_OBJECTS)
    list(APPEND objects ${below})
  endforeach()
  list(APPEND objects $<TARGET_OBJECTS:paceline_${name}>)
  list(REMOVE_DUPLICATES objects)
  set_property(TARGET paceline_${name} PROPERTY ALL_OBJECTS ${objects})

  if(BUILD_TESTING AND tests)
    add_executable(${name}_test ${ARG_TEST_SOURCES})
    paceline_sources(${name}_test ${tests})
    # A test runs once, so optimising it would take longer than running it.
    target_compile_options(${name}_test PRIVATE ${unoptimised})
    # The linker keeps the first copy of each template. The test's slow copies must not replace the modules'.
    target_link_options(${name}_test PRIVATE ${objects})
    target_link_libraries(${name}_test PRIVATE paceline_${name} ${ARG_TEST_LINK} ${ARG_LINK} GTest::gmock_main)
    if(TARGET test_headers)
      target_precompile_headers(${name}_test REUSE_FROM test_headers)
    endif()
    add_dependencies(unit_tests ${name}_test)
    add_test(NAME ${name} COMMAND ${name}_test --gtest_brief=1)
    set_tests_properties(${name} PROPERTIES TIMEOUT 1500)
  endif()
  if(PACELINE_FUZZ)
    file(RELATIVE_PATH folder ${PROJECT_SOURCE_DIR}/paceline ${CMAKE_CURRENT_SOURCE_DIR})
    set(folder ${PROJECT_SOURCE_DIR}/tests/fuzz/${folder})
    file(GLOB fuzzers CONFIGURE_DEPENDS ${folder}/*_fuzz.cc ${folder}/*_fuzz_target.h)
    foreach(fuzzer ${fuzzers})
      cmake_path(GET fuzzer STEM stem)
      if(stem MATCHES "^(.*)_fuzz_target$")
        set(stem ${CMAKE_MATCH_1}_fuzz)
        paceline_fuzz_main(fuzzer ${fuzzer} ${CMAKE_MATCH_1})
      endif()
      if(TARGET ${stem})  # The first module of a folder gets its fuzzers.
        continue()
      endif()
      add_executable(${stem} ${fuzzer})
      target_link_libraries(${stem} PRIVATE paceline_${name} ${ARG_LINK} -fsanitize=fuzzer)
    endforeach()
  endif()
endfunction()

# paceline_program(paceline-experiments main.cc): a program for users. `make build` builds it, and it is installed.
function(paceline_program name)
  add_executable(${name})
  paceline_sources(${name} ${ARGN})
  target_link_libraries(${name} PRIVATE paceline_options)
  add_dependencies(programs ${name})
  install(TARGETS ${name} DESTINATION ${CMAKE_INSTALL_BINDIR})
  install(TARGETS ${name} RUNTIME DESTINATION paceline/bin COMPONENT python EXCLUDE_FROM_ALL)  # for the wheel
endfunction()
