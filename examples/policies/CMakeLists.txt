# A custom policy that builds against an installed Paceline:
#
#   cmake -B build -DCMAKE_PREFIX_PATH=/where/paceline/is && cmake --build build
cmake_minimum_required(VERSION 3.25)
project(OwnPolicy LANGUAGES CXX)

find_package(Paceline REQUIRED COMPONENTS paceline)

add_executable(try_quorum try_quorum.cc quorum.cc)
target_link_libraries(try_quorum PRIVATE Paceline::paceline)
