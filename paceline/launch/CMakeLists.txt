# paceline-experiments shares the module `launch` with `paceline`. Only `paceline` hosts runs, so only it
# links the rest of this folder, and with it the HTTP server.
set(shared environment.* initial_model.* load_config.* own_data.* partitions.* predictions.* python.*
    console/output.* console/progress_bar.* console/screen.*)
paceline_module(launch DEPS runtime prepared ONLY ${shared} *.h *_test.cc)
paceline_module(hosting DEPS launch monitor EXCEPT ${shared} *.h *_test.cc)
