# The program paceline. What paceline-lab shares with it is a library.
add_library(paceline_cli STATIC app.cc environment.cc load_config.cc output.cc python.cc)
set_target_properties(paceline_cli PROPERTIES POSITION_INDEPENDENT_CODE ON)  # Python's module has it, too
target_compile_definitions(paceline_cli PRIVATE PACELINE_VERSION="${PROJECT_VERSION}")
target_link_libraries(paceline_cli PUBLIC paceline::runtime paceline::catalog)

# paceline_program(paceline main.cc): a program that `paceline --help` speaks of, with jemalloc.
function(paceline_program name)
  add_executable(${name} ${ARGN})
  target_link_libraries(${name} PRIVATE paceline_cli)
  install(TARGETS ${name} DESTINATION ${CMAKE_INSTALL_BINDIR})
  if(NOT PACELINE_SANITIZE)  # sanitizers have a malloc of their own
    find_library(JEMALLOC jemalloc REQUIRED)
    target_sources(${name} PRIVATE ${PROJECT_SOURCE_DIR}/paceline/cli/memory.cc)
    target_link_libraries(${name} PRIVATE ${JEMALLOC})
  endif()
endfunction()

paceline_program(paceline main.cc cmd_check.cc cmd_coordinator.cc cmd_doctor.cc cmd_live.cc cmd_registries.cc cmd_runs.cc
                 cmd_script.cc cmd_server.cc cmd_train.cc job_scheduler.cc prepared.cc progress.cc)
# For pip (pyproject.toml), where python/paceline/__main__.py starts it.
install(TARGETS paceline RUNTIME DESTINATION paceline/bin COMPONENT python EXCLUDE_FROM_ALL)
if(PACELINE_SANITIZE)  # they print: nothing here is worth the time to optimise it
  target_compile_options(paceline_cli PRIVATE -O0)
  target_compile_options(paceline PRIVATE -O0)
endif()

if(PACELINE_TORCH)
  add_executable(paceline-worker paceline_worker.cc)
  target_link_libraries(paceline-worker PRIVATE paceline::train)
  install(TARGETS paceline-worker DESTINATION ${CMAKE_INSTALL_BINDIR})
endif()
