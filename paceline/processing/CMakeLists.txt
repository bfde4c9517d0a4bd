paceline_module(processing DEPS base)
# All instruction sets must round alike, so the compiler may not fuse multiply and add.
target_compile_options(paceline_processing PRIVATE -O3 -ffp-contract=off -fno-math-errno -fno-trapping-math)
