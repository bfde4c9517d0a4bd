#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/tensor.h"
#include "paceline/core/checkpoint.h"
#include "paceline/core/io.h"

namespace paceline::core::ps {

// A worker caches the newest model that it has received whole, with the run's progress at
// that version. So each host has a copy of the model at no cost to the network. The copy lacks the
// state of the servers' optimizer.
//
// It needs memory for one model, and for a second while the next one arrives.
class CachedModel {
 public:
  // The arguments are those of the worker's TrainerInfo. `facts` are as in a Checkpoint.
  CachedModel(std::vector<Tensor> tensors, std::uint64_t dataset_size, std::string inputs,
              std::vector<protocol::Fact> facts = {});

  void note(const Received& received);  // Call it with each message that the worker gets.
  // These two return null before the first whole model.
  std::optional<protocol::CommitMarker> marker() const;
  std::optional<Checkpoint> checkpoint() const;
  // Returns the next bytes of the flat vector, or null if the cache does not have them.
  Payload piece(const protocol::FetchWeights& wanted) const;

 private:
  struct Part {
    Version version = 0;
    Payload parameters;
  };
  struct Whole {
    protocol::Welcome welcome;  // Of the incarnation in which the model came.
    protocol::CommitMarker marker;
    std::vector<Part> parts;
  };

  const std::vector<Tensor> tensors_;
  const std::uint64_t dataset_size_;
  const std::string inputs_;
  const std::vector<protocol::Fact> facts_;
  protocol::Welcome welcome_;
  std::vector<Part> parts_;  // The last part from each server.
  std::map<Version, protocol::CommitMarker> markers_;
  std::optional<Whole> cached_;
};

}  // namespace paceline::core::ps
