# The library has what `paceline` shares with paceline-experiments. All other files belong to the program.
set(shared app.* completion.*)
paceline_module(cli DEPS launch ONLY ${shared} *.h EXCEPT builtin_worker.h LINK $<BUILD_INTERFACE:CLI11::CLI11>)
target_compile_definitions(paceline_cli PRIVATE PACELINE_VERSION="${PROJECT_VERSION}")

paceline_glob(commands *.cc)
paceline_glob(others ${shared} *_worker.cc)
list(REMOVE_ITEM commands ${others})
paceline_program(paceline ${commands})
target_link_libraries(paceline PRIVATE paceline_cli paceline_hosting paceline_native)

paceline_program(paceline-eigen-worker eigen_worker.cc)
target_link_libraries(paceline-eigen-worker PRIVATE paceline_runtime paceline_prepared paceline_native)
if(PACELINE_TORCH)
  paceline_program(paceline-worker paceline_worker.cc)
  target_link_libraries(paceline-worker PRIVATE paceline_launch Paceline::train)
endif()
