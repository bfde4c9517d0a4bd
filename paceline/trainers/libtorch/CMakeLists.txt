if(PACELINE_TORCH)
  paceline_module(train DEPS catalog runtime core LINK_PUBLIC paceline_torch TEST_LINK paceline_native)
endif()
