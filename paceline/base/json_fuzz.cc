#include <cstddef>
#include <cstdint>

#include "paceline/base/json_fuzz_target.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  paceline::testing::fuzz_json({reinterpret_cast<const char*>(data), size});
  return 0;
}
