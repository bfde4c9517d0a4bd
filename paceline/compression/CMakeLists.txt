paceline_module(compression DEPS base)
# Every clone (vector_clones.h) must round alike, so the compiler may not fuse multiply and add.
target_compile_options(paceline_compression PRIVATE -ffp-contract=off -fno-trapping-math -O3)
