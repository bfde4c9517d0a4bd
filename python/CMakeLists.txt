# The Python package `paceline`: two extension modules, without LibTorch, and plain Python around them. The
# build's tree can be used as it is: PYTHONPATH=build/release/python python -c 'import paceline'.
set(package ${CMAKE_CURRENT_BINARY_DIR}/paceline)

# Links, so that what is edited is what is imported.
file(GLOB_RECURSE files RELATIVE ${CMAKE_CURRENT_SOURCE_DIR}/paceline CONFIGURE_DEPENDS
     paceline/*.py paceline/*.pyi paceline/*.sh paceline/py.typed)
foreach(name ${files})
  get_filename_component(folder ${package}/${name} DIRECTORY)
  file(MAKE_DIRECTORY ${folder})
  file(CREATE_LINK ${CMAKE_CURRENT_SOURCE_DIR}/paceline/${name} ${package}/${name} SYMBOLIC)
endforeach()

if(NOT PACELINE_PYTHON)
  return()
endif()

# nanobind comes from the packages of the Python that paceline_dependencies.cmake has found.
execute_process(COMMAND ${Python_EXECUTABLE} -m nanobind --cmake_dir OUTPUT_STRIP_TRAILING_WHITESPACE
                OUTPUT_VARIABLE nanobind_ROOT ERROR_QUIET)
find_package(nanobind CONFIG)
if(NOT nanobind_FOUND)
  message(FATAL_ERROR "The Python package needs nanobind. Run `tools/setup build`, or configure with -DPACELINE_PYTHON=OFF.")
endif()

# paceline_python_module(TARGET NAME OPTIONS...) adds the extension module paceline.NAME.
#
# The package nanobind-backend has the part of nanobind that depends on the version of Python. So a
# module uses only the stable ABI, and one build serves Python 3.10 and newer.
function(paceline_python_module target name)
  nanobind_add_module(${target} BACKEND_MODULE nanobind_backend NB_SUPPRESS_WARNINGS ${ARGN})
  # The module shows none of our libraries' symbols, which could clash with PyTorch's.
  target_link_options(${target} PRIVATE -Wl,--exclude-libs,ALL)
  set_target_properties(${target} PROPERTIES OUTPUT_NAME ${name} LIBRARY_OUTPUT_DIRECTORY ${package})
  add_dependencies(programs ${target})
  # The wheel takes this file. scikit-build-core adds the Python files.
  install(TARGETS ${target} LIBRARY DESTINATION paceline COMPONENT python EXCLUDE_FROM_ALL)
endfunction()

paceline_python_module(paceline_python _paceline)
paceline_glob(sources *.cc)
paceline_sources(paceline_python ${sources})
target_link_libraries(paceline_python PRIVATE paceline_experiments Eigen3::Eigen)

add_subdirectory(worker)
