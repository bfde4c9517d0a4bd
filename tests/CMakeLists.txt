add_subdirectory(sim)
add_subdirectory(cuda)

# The Python tests of this folder call these programs. pytest runs those tests, and ctest runs the C++ tests.

# This is the policy of docs/tutorial/write-a-policy.md.
add_executable(try_quorum)
paceline_sources(try_quorum ../examples/policies/quorum.cc ../examples/policies/try_quorum.cc)
target_link_libraries(try_quorum PRIVATE paceline_compare)
set(helpers try_quorum optim_reference quick_worker audit_judge)

add_executable(audit_judge device/audit_judge.cc)
target_link_libraries(audit_judge PRIVATE paceline_audit)

add_executable(optim_reference optim/optim_reference.cc)
target_link_libraries(optim_reference PRIVATE paceline_optim)

add_executable(quick_worker e2e/quick_worker.cc)
target_link_libraries(quick_worker PRIVATE paceline_runtime paceline_native)

if(PACELINE_TORCH)
  foreach(source trainers/train_dump.cc trainers/train_serial.cc)
    cmake_path(GET source STEM name)
    add_executable(${name} ${source})
    target_link_libraries(${name} PRIVATE paceline_train)
    list(APPEND helpers ${name})
  endforeach()
endif()

add_custom_target(test_programs)
add_dependencies(test_programs ${helpers} stand_in_nvrtc)
foreach(name ${helpers})
  target_compile_options(${name} PRIVATE ${unoptimised})
endforeach()
