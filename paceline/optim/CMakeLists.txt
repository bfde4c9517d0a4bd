paceline_module(optim DEPS base processing)
# Every clone (vector_clones.h) must round alike, so the compiler may not fuse multiply and add.
target_compile_options(paceline_optim PRIVATE -O3 -fno-math-errno -ffp-contract=off)
