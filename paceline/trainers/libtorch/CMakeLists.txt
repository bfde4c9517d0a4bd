if(PACELINE_TORCH)
  paceline_module(train DEPS catalog runtime core LINK_PUBLIC paceline_torch TEST_LINK paceline_native
    TEST_SOURCES ${PROJECT_SOURCE_DIR}/tests/device/sim_device.cc)
endif()
