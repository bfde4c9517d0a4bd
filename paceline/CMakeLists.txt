# tools/check_layers.py says which folder may use which.
foreach(folder
    base algo/coding algo/sync algo/optim algo/compression protocol core core/push/coded net store report runtime
    trainers/catalog trainers/eigen trainers/embedded trainers/libtorch cli sim lab)
  add_subdirectory(${folder})
endforeach()
