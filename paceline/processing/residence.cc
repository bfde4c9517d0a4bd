#include "paceline/processing/residence.h"

#include <utility>

namespace paceline::processing {
namespace {

// Returns null if the payload is on the device already, or if the device has no room.
MutablePayload copy_to_device(Processor& processor, const Payload& payload) {
  if (size_of(payload) == 0 || processor.is_on_device(payload->bytes().data())) return nullptr;
  MutablePayload moved = processor.take_on_device(size_of(payload));
  if (moved) copy(processor, floats(payload), floats(moved));
  return moved;
}

}  // namespace

MutablePayload take(Processor& processor, std::size_t size, BufferPool& pool) {
  MutablePayload memory = processor.take_on_device(size);
  return memory ? memory : pool.take(size);
}

Payload upload(Processor& processor, Payload payload) {
  Payload moved = copy_to_device(processor, payload);
  return moved ? std::move(moved) : std::move(payload);
}

Payload download(Processor& processor, Payload payload, BufferPool& pool) {
  if (size_of(payload) == 0 || !processor.is_on_device(payload->bytes().data())) return payload;
  MutablePayload moved = pool.take(size_of(payload));
  copy(processor, floats(payload), floats(moved));
  return moved;
}

void relocate(Processor& processor, Vector& vector) {
  if (MutablePayload moved = copy_to_device(processor, vector.payload()))
    vector = Vector(std::move(moved));
}

}  // namespace paceline::processing
