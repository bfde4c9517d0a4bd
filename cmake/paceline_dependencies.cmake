# Finds the system libraries. If some are missing, one error names all of them, and the commands that install them.
# dependencies.txt has their packages.

set(needed "")
set(missing "")
set(missing_labels "")

# Records a dependency of this build. `found` is the name of a variable, and `label` is the text for the user.
macro(paceline_need name found label)
  list(APPEND needed ${name})
  if(NOT ${found})
    list(APPEND missing ${name})
    list(APPEND missing_labels "${label}")
  endif()
endmacro()

# paceline_find_package(NAME [VERSION])
macro(paceline_find_package name)
  if(CMAKE_CXX_COMPILER_LOADED)  # The compiler tells CMake where this architecture's libraries are.
    find_package(${name} ${ARGN} QUIET)
  endif()
  string(JOIN " " label ${name} ${ARGN})
  paceline_need(${name} ${name}_FOUND "${label}")
endmacro()

# Returns the packages of these dependencies in one column of dependencies.txt, separated by spaces.
function(paceline_packages result column)
  file(STRINGS ${CMAKE_CURRENT_FUNCTION_LIST_DIR}/dependencies.txt rows REGEX "^[^#]")
  set(packages "")
  foreach(row ${rows})
    separate_arguments(row UNIX_COMMAND "${row}")
    list(GET row 0 name)
    list(GET row ${column} cell)
    if(name IN_LIST ARGN)
      string(APPEND packages " ${cell}")
    endif()
  endforeach()
  string(REPLACE "," " " packages "${packages}")
  string(STRIP "${packages}" packages)
  set(${result} "${packages}" PARENT_SCOPE)
endfunction()

function(paceline_report_missing)
  list(JOIN missing_labels ", " labels)
  paceline_packages(debian 2 ${missing})
  paceline_packages(conda 3 ${needed})  # conda's libraries need conda's compiler, which sees no library of the system.
  execute_process(COMMAND id -u OUTPUT_VARIABLE user OUTPUT_STRIP_TRAILING_WHITESPACE)
  set(apt "sudo apt-get")
  if(user STREQUAL 0)
    set(apt apt-get)
  endif()
  # CMake does not wrap indented lines, so the user can copy each command.
  message(FATAL_ERROR
    "Paceline cannot find: ${labels}.\n"
    "Run one of these commands, and try again. On Debian or Ubuntu:\n"
    "  ${apt} update && ${apt} install -y ${debian}\n"
    "In a conda environment:\n"
    "  conda install -c conda-forge ${conda}\n")
endfunction()

# A portable wheel takes its libraries from this folder (tools/dist), and brings its own
# C++ runtime.
set(wheel_libraries $ENV{PACELINE_WHEEL_LIBRARIES})
if(wheel_libraries)
  list(PREPEND CMAKE_PREFIX_PATH ${wheel_libraries}/binaries ${wheel_libraries}/headers)
  include_directories(SYSTEM ${wheel_libraries}/binaries/include ${wheel_libraries}/headers/include)
  add_link_options(-static-libstdc++ -static-libgcc -s)
endif()

paceline_need(compiler CMAKE_CXX_COMPILER_LOADED "a working C++ compiler")
# The policies and the codes need only these two libraries. A parent project may bring its own.
if(NOT TARGET tl::expected)
  paceline_find_package(tl-expected)
endif()
if(NOT TARGET Eigen3::Eigen)
  paceline_find_package(Eigen3 3.4)
endif()

if(PACELINE_RUNTIME)
  paceline_find_package(CLI11)
  paceline_find_package(JPEG)
  paceline_find_package(nlohmann_json)
  paceline_find_package(OpenSSL)
  paceline_find_package(PNG 1.6)
  paceline_find_package(ZLIB)
  find_path(BEAST_INCLUDE_DIR boost/beast/http.hpp)
  paceline_need(Boost BEAST_INCLUDE_DIR Boost)
endif()

if(PACELINE_RUNTIME AND PACELINE_PYTHON)
  # Python is .venv's, unless Python_EXECUTABLE names another one.
  if(NOT Python_EXECUTABLE AND EXISTS ${PROJECT_SOURCE_DIR}/.venv/bin/python)
    set(Python_EXECUTABLE ${PROJECT_SOURCE_DIR}/.venv/bin/python)
  endif()
  find_package(Python 3.10 QUIET COMPONENTS Interpreter Development.Module)
  paceline_need(Python Python_FOUND "the headers of Python 3.10 or newer")
endif()

if(BUILD_TESTING)
  paceline_find_package(GTest)
endif()

if(missing)
  # The build can download toml++, but a package needs no access to GitHub. Ubuntu 22.04 has no such package.
  cmake_host_system_information(RESULT ubuntu QUERY DISTRIB_UBUNTU_CODENAME)
  if(PACELINE_RUNTIME AND NOT ubuntu STREQUAL jammy)
    find_path(toml_folder toml++/toml.h NO_CACHE)
    paceline_need(toml++ toml_folder toml++)
  endif()
  paceline_report_missing()
endif()

if(PACELINE_RUNTIME)
  find_package(Threads REQUIRED)
endif()
