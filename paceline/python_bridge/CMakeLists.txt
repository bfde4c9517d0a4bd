set(c_interface interface.cc lockstep.cc state_buffer.cc sparse.cc telemetry.cc watchdog.cc library.cc)
paceline_module(script DEPS runtime core base EXCEPT ${c_interface})
# What `import paceline` loads in a script: it shows its C functions and nothing else.
add_library(paceline_worker_library MODULE)
paceline_sources(paceline_worker_library ${c_interface})
target_link_libraries(paceline_worker_library PRIVATE paceline_script)
target_link_options(paceline_worker_library PRIVATE -Wl,--exclude-libs,ALL)
set_target_properties(paceline_worker_library PROPERTIES
  OUTPUT_NAME paceline_worker LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/python/paceline)
add_dependencies(programs paceline_worker_library)
# For pip (pyproject.toml).
install(TARGETS paceline_worker_library LIBRARY DESTINATION paceline COMPONENT python EXCLUDE_FROM_ALL)
