# From the ground up: a folder may use only those before it (tools/check_layers.py).
set(folders base algo/sync algo/optim algo/compression protocol core net store report runtime trainers trainers/embedded cli)
if(PACELINE_LAB)  # what a run without a gradient code does not need
  list(APPEND folders algo/coding core/push/coded sim lab)
endif()
foreach(folder ${folders})
  add_subdirectory(${folder})
endforeach()
