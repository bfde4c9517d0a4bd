# A script's worker has its own module, so that it does not load the simulator. Its own domain keeps
# nanobind's settings apart from those of other modules. PROTECT_STACK keeps the hardening.
paceline_python_module(paceline_worker_module _worker NB_DOMAIN paceline_worker NOMINSIZE PROTECT_STACK)
paceline_glob(sources *.cc)
paceline_sources(paceline_worker_module ${sources} ../errors.cc)
target_link_libraries(paceline_worker_module PRIVATE paceline_python_bridge)
