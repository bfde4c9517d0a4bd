#include <cstddef>
#include <cstdint>

#include "paceline/protocol/handshake_fuzz_target.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  paceline::protocol::testing::fuzz_handshake(std::as_bytes(std::span(data, size)));
  return 0;
}
