#pragma once

#include <cstddef>
#include <memory>
#include <utility>

#include "paceline/base/bytes.h"

// A script's state passes between Python and its worker in a buffer, which is a large draft
// (os/spill.h). Python frees each buffer that it creates or gets.
namespace paceline::script {

struct StateBuffer {
  Payload payload;  // Null until the buffer has all its bytes.
  std::unique_ptr<Draft> draft = {};
  std::size_t missing = 0;
};

inline StateBuffer* state_buffer_of(Payload payload) {
  return payload ? new StateBuffer{std::move(payload)} : nullptr;
}
inline Payload payload_in(const StateBuffer* buffer) {
  return buffer != nullptr ? buffer->payload : nullptr;
}

}  // namespace paceline::script

extern "C" {

// The first two return null and 0 if the machine has no room.
paceline::script::StateBuffer* paceline_state_buffer_create(const char* folder, std::size_t size);
int paceline_state_buffer_append(paceline::script::StateBuffer* buffer, const std::byte* bytes,
                                 std::size_t size);
std::size_t paceline_state_buffer_size(const paceline::script::StateBuffer* buffer);
// Returns how many bytes it has copied.
std::size_t paceline_state_buffer_read(const paceline::script::StateBuffer* buffer,
                                       std::size_t offset, std::byte* to, std::size_t size);
void paceline_state_buffer_free(paceline::script::StateBuffer* buffer);

}  // extern "C"
