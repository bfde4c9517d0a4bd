#pragma once

#include <cstdint>

#include "paceline/protocol/messages.h"

// These functions work on a known part of a worker's stream of samples (protocol::SampleStream). An
// index counts the samples of one incarnation. A position names a sample of the run.
namespace paceline::parameter_server {

// Returns the index after the last known sample.
std::uint64_t end_of(const protocol::SampleStream& stream);

// Returns the positions of at most `size` samples from that index on. They follow each other, so a
// batch ends where its range ends. The count is 0 if the index is not known.
protocol::Range batch_at(const protocol::SampleStream& stream, std::uint64_t index,
                         std::uint64_t size);

// Forgets the samples before that index.
void drop_before(protocol::SampleStream& stream, std::uint64_t index);

// Adds the samples of `more` that come after the known ones. If there is a gap between the two, the
// known ones are forgotten.
void append(protocol::SampleStream& stream, const protocol::SampleStream& more);

}  // namespace paceline::parameter_server
