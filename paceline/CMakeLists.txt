# tools/check_layers.py says which folder may use which.
foreach(folder
    base algo/coding algo/sync algo/optim algo/compression protocol core core/ps core/ps/push/coded core/lockstep core/agent os net store report page runtime monitor
    trainers/catalog trainers/eigen trainers/embedded trainers/libtorch cli sim lab)
  add_subdirectory(${folder})
endforeach()

if(PACELINE_SANITIZE)  # These modules compute little, so optimising them takes longer than their tests.
  foreach(name net store report runtime monitor script cli lab)
    target_compile_options(paceline_${name} PRIVATE -O0)
  endforeach()
elseif(CMAKE_BUILD_TYPE STREQUAL Release)  # No step of a training runs in these, and -O1 compiles sooner.
  foreach(target paceline paceline_cli paceline_monitor paceline_page paceline_report paceline_store paceline_compare)
    target_compile_options(${target} PRIVATE -O1)
  endforeach()
endif()
