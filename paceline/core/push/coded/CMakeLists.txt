# What a gradient code adds to a run, behind core/push/codes.h: a plain run links nothing of it.
paceline_module(coded DEPS base sync coding optim protocol core
  HEADERS coded_bsp.h library.h
  SOURCES code_word.cc coded_bsp.cc library.cc partitions.cc sketched_push.cc
  TESTS coded_bsp_test.cc coded_push_test.cc sketched_push_test.cc)

# A run loads it when its configuration names a code (runtime/load_codes.h): beside the programs, or installed in lib/paceline.
add_library(paceline_codes MODULE plugin.cc)
target_link_libraries(paceline_codes PRIVATE paceline_coded)
target_link_options(paceline_codes PRIVATE -Wl,--exclude-libs,ALL)  # nothing of it mixes with the program's own copy
set_target_properties(paceline_codes PROPERTIES LIBRARY_OUTPUT_DIRECTORY ${CMAKE_RUNTIME_OUTPUT_DIRECTORY})
install(TARGETS paceline_codes LIBRARY DESTINATION lib/paceline)
