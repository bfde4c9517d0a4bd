# A standalone project that builds against an installed Paceline:
#
#   cmake -B build -DCMAKE_PREFIX_PATH=/where/paceline/is && cmake --build build
cmake_minimum_required(VERSION 3.25)
project(OwnGradient LANGUAGES CXX)

find_package(Paceline REQUIRED COMPONENTS worker)

add_executable(my_worker worker.cc)
target_link_libraries(my_worker PRIVATE Paceline::worker)
