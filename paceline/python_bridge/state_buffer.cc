#include "paceline/python_bridge/state_buffer.h"

#include <algorithm>
#include <new>

#include "paceline/base/copy.h"
#include "paceline/os/spill.h"

using paceline::script::StateBuffer;

StateBuffer* paceline_state_buffer_create(const char* folder, std::size_t size) {
  try {
    return new StateBuffer{nullptr, paceline::os::make_large_draft(folder, size), size};
  } catch (const std::bad_alloc&) {
    return nullptr;
  }
}

int paceline_state_buffer_append(StateBuffer* buffer, const std::byte* bytes, std::size_t size) {
  if (!buffer->draft || size > buffer->missing) return 0;
  try {
    buffer->draft->append({bytes, size});
    buffer->missing -= size;
    if (buffer->missing == 0) buffer->payload = std::exchange(buffer->draft, nullptr)->finish();
    return 1;
  } catch (const std::bad_alloc&) {
    return 0;
  }
}

std::size_t paceline_state_buffer_size(const StateBuffer* buffer) {
  return size_of(buffer->payload);
}

std::size_t paceline_state_buffer_read(const StateBuffer* buffer, std::size_t offset, std::byte* to,
                                       std::size_t size) {
  size = std::min(size, size_of(buffer->payload) - std::min(offset, size_of(buffer->payload)));
  if (size > 0) paceline::copy_to(slice(buffer->payload, offset, size)->bytes(), to);
  return size;
}

void paceline_state_buffer_free(StateBuffer* buffer) { delete buffer; }
