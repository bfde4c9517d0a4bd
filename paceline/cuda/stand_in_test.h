#pragma once

#include <memory>
#include <string>

#include <gmock/gmock.h>

#include "paceline/cuda/gpu.h"

namespace paceline::cuda {

// The tests of this fixture run on the stand-in of tests/cuda.
class StandInTest : public ::testing::Test {
 protected:
  StandInTest() { set_fault(""); }

  // Calls a function that tests/cuda/driver.cc has for the tests.
  template <typename Value, typename... Arguments>
  static Value ask(const char* function, Arguments... arguments) {
    static const os::Library kStandIn = os::Library::load(STAND_IN_NVRTC).value();
    return reinterpret_cast<Value (*)(Arguments...)>(kStandIn.find(function))(arguments...);
  }

  // Returns whether the earlier fault has occurred.
  static bool set_fault(const std::string& text) {
    return ask<bool>("stand_in_set_fault", text.c_str());
  }

  static std::unique_ptr<Gpu> open() { return Gpu::open({}, {}).value(); }
};

}  // namespace paceline::cuda
