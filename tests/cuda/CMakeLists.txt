# The stand-in for CUDA. It has no sanitizers, so that any program can load it.
set(folder ${CMAKE_RUNTIME_OUTPUT_DIRECTORY}/cuda)

add_library(stand_in_driver SHARED driver.cc)
set_target_properties(stand_in_driver PROPERTIES OUTPUT_NAME cuda SOVERSION 1)
target_compile_definitions(stand_in_driver PRIVATE DEVICE_PROGRAM="$<TARGET_FILE:cuda_stand_in>")

# No real NVRTC has this version, or knows the stand-in's GPU. So an installed one is never chosen.
add_library(stand_in_nvrtc SHARED nvrtc.cc)
set_target_properties(stand_in_nvrtc PROPERTIES OUTPUT_NAME nvrtc SOVERSION 20)
target_link_libraries(stand_in_nvrtc PRIVATE stand_in_driver ${CMAKE_DL_LIBS})

add_executable(cuda_stand_in device.cc profile.cc thread_block.cc)
set_source_files_properties(device.cc PROPERTIES COMPILE_OPTIONS -fsanitize=thread)  # See profile.cc.
# A fortified longjmp refuses to change the stack.
target_compile_options(cuda_stand_in PRIVATE -O1 -ffp-contract=off -U_FORTIFY_SOURCE)

foreach(target stand_in_driver stand_in_nvrtc cuda_stand_in)
  target_include_directories(${target} PRIVATE ${PROJECT_SOURCE_DIR})
  set_target_properties(${target} PROPERTIES LIBRARY_OUTPUT_DIRECTORY ${folder} RUNTIME_OUTPUT_DIRECTORY ${folder})
endforeach()
add_dependencies(stand_in_driver cuda_stand_in)

add_dependencies(cuda_test stand_in_nvrtc)
target_compile_definitions(cuda_test PRIVATE STAND_IN_NVRTC="$<TARGET_FILE:stand_in_nvrtc>")
