#pragma once

#include "paceline/processing/processor.h"

// These functions keep data where a processor computes. On the CPU they move nothing. Only kernels
// may read or write their results, except that of download().
namespace paceline::processing {

// Returns uninitialized bytes on the device if it has room, and else from the pool.
MutablePayload take(Processor& processor, std::size_t size, BufferPool& pool);

// Both return the payload itself if it needs no copy. Its size is a multiple of a float's.
Payload upload(Processor& processor, Payload payload);
Payload download(Processor& processor, Payload payload, BufferPool& pool);

// Moves a vector to a device that has gained room since. Nothing may point into the vector.
void relocate(Processor& processor, Vector& vector);

}  // namespace paceline::processing
