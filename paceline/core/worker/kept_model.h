#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/tensor.h"
#include "paceline/core/checkpoint.h"
#include "paceline/core/io.h"

namespace paceline::core {

// The newest merged model that a worker has received whole, and where the run stood then. So each
// host that helps has a replica of the model, which costs the network nothing. It lacks what the
// servers' optimizer keeps.
//
// Memory: one model more than the worker has, in the form in which it travels; and a second one
// while the next is on its way.
class KeptModel {
 public:
  // As protocol::Join has them.
  KeptModel(std::vector<Tensor> tensors, std::uint64_t dataset_size, std::string inputs);

  void note(const Received& received);  // each message that the worker gets
  // Null: it has none yet.
  std::optional<Checkpoint> checkpoint() const;

 private:
  struct Part {
    Version version = 0;
    Payload parameters;
  };
  struct Whole {
    protocol::Welcome welcome;  // of that life
    protocol::CommitMarker milestone;
    std::vector<Part> parts;
  };

  const std::vector<Tensor> tensors_;
  const std::uint64_t dataset_size_;
  const std::string inputs_;
  protocol::Welcome welcome_;
  std::vector<Part> parts_;  // the newest, of each server
  std::map<Version, protocol::CommitMarker> milestones_;
  std::optional<Whole> kept_;
};

}  // namespace paceline::core
