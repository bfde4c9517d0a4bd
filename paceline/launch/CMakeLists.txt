# The laboratory shares the module `launch` with `paceline`. Only `paceline` hosts runs, so only it
# links the rest of this folder, and with it the HTTP server.
set(shared environment.* initial_model.* load_config.* policy_advice.* python.* table_defaults.* console/output.* console/screen.*)
paceline_module(launch DEPS runtime tabular ONLY ${shared} *.h *_test.cc)
paceline_module(hosting DEPS launch monitor EXCEPT ${shared} *.h *_test.cc)
