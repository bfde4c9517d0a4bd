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
endif()
