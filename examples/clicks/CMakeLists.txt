# A standalone project that builds against an installed Paceline:
#
#   cmake -B build -DCMAKE_PREFIX_PATH=/where/paceline/is && cmake --build build
cmake_minimum_required(VERSION 3.25)
project(Clicks LANGUAGES CXX)

find_package(Paceline REQUIRED COMPONENTS worker)

add_executable(click_worker worker.cc)
target_link_libraries(click_worker PRIVATE Paceline::worker)
