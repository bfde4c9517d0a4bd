paceline_module(cuda DEPS processing os hash store LINK Threads::Threads)

# NVRTC compiles the kernels' headers at run time, so the library has their text. CMake runs again
# when one of them changes.
file(GLOB headers RELATIVE ${PROJECT_SOURCE_DIR} CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/paceline/kernels/*.h
     ${PROJECT_SOURCE_DIR}/paceline/kernels/*.cuh)
list(REMOVE_ITEM headers paceline/kernels/cpu_team.h)
set(entries "")
foreach(name ${headers})
  set(file ${PROJECT_SOURCE_DIR}/${name})
  file(READ ${file} text)
  string(APPEND entries "{\"${name}\", R\"paceline_header(${text})paceline_header\"},\n")
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${file})
endforeach()
file(CONFIGURE OUTPUT kernel_headers.cc @ONLY CONTENT [[
#include "paceline/cuda/compiler.h"
std::vector<paceline::cuda::Header> paceline::cuda::kernel_headers() { return {@entries@}; }
]])
target_sources(paceline_cuda PRIVATE ${CMAKE_CURRENT_BINARY_DIR}/kernel_headers.cc)
