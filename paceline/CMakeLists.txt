# The top folder has added base/, the policies and the codes, which also build without the rest.
# tools/check_layers.py says which folder may use which.
foreach(folder
    processing optim compression protocol core audit parameter_server parameter_server/push/coded lockstep cluster os net store cuda
    monitoring/report monitoring/dashboard runtime monitoring/server
    trainers/catalog trainers/images trainers/tabular trainers/prepared trainers/eigen trainers/custom
    python_bridge trainers/libtorch launch cli sim experiments)
  add_subdirectory(${folder})
endforeach()

if(PACELINE_SANITIZE)  # These modules compute little, so optimising them takes longer than their tests.
  foreach(name os net store cuda report dashboard runtime monitor tabular prepared worker python_bridge launch hosting cli experiments)
    target_compile_options(paceline_${name} PRIVATE -O0)
  endforeach()
elseif(CMAKE_BUILD_TYPE STREQUAL Release)  # No step of a training runs in these, and -O1 compiles sooner.
  foreach(target paceline paceline_cli paceline_launch paceline_hosting paceline_monitor paceline_dashboard paceline_report paceline_store paceline_compare)
    target_compile_options(${target} PRIVATE -O1)
  endforeach()
elseif(CMAKE_BUILD_TYPE STREQUAL Quick)
  target_compile_options(paceline_coding PRIVATE -O1)  # Eigen is very slow without inlining.
  foreach(target paceline_coding paceline_native coding_test)
    if(TARGET ${target})  # Eigen's assertions take long to compile. All other builds keep them.
      target_compile_definitions(${target} PRIVATE EIGEN_NO_DEBUG)
    endif()
  endforeach()
  # The numeric modules have their own flags, so they cannot share these precompiled headers.
  file(CONFIGURE OUTPUT common_headers.cc CONTENT "")
  add_library(common_headers OBJECT ${CMAKE_CURRENT_BINARY_DIR}/common_headers.cc)
  target_link_libraries(common_headers PRIVATE paceline_options nlohmann_json::nlohmann_json)
  target_precompile_headers(common_headers PRIVATE <chrono> <deque> <fstream> <future> <set> <variant> <nlohmann/json.hpp> <tl/expected.hpp>)
  set(modules sync protocol core audit parameter_server coded lockstep cluster os store cuda report dashboard runtime monitor catalog tabular prepared worker python_bridge launch hosting cli sim compare experiments)
  list(TRANSFORM modules PREPEND paceline_)
  foreach(target paceline paceline-experiments ${modules})
    target_precompile_headers(${target} REUSE_FROM common_headers)
  endforeach()
endif()
