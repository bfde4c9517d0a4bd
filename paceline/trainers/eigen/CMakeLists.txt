# Every build optimises the matrix products, which take nearly all the time of a gradient.
set_source_files_properties(multiplier.cc PROPERTIES COMPILE_OPTIONS -O2)
# The simulator computes gradients without LibTorch. No header includes Eigen, so users do not need it.
paceline_module(native DEPS catalog core LINK $<BUILD_INTERFACE:Eigen3::Eigen>)
# Results must not depend on what the compiler fuses. -O3 turns the loops over a row into vector code.
target_compile_options(paceline_native PRIVATE -ffp-contract=off $<$<NOT:$<CONFIG:Debug>>:-O3>)
