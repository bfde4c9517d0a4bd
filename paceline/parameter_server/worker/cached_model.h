#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <vector>

#include "paceline/core/checkpoint.h"
#include "paceline/core/io.h"
#include "paceline/parameter_server/push/trainer.h"
#include "paceline/parameter_server/tables/table_cache.h"
#include "paceline/processing/processor.h"

namespace paceline::parameter_server {

// A worker caches the weights of its last step, with the run's progress at that version. So each
// host has a copy of the model at no cost to the network. The copy lacks the state of the servers'
// optimizer.
//
// After a lost message, a step's shards may have different versions, or their progress is unknown.
// The cache then keeps the earlier model. But tables change in place, so a model with tables has no
// cache until its next step.
//
// It needs memory for the dense values of one model, and of a second while the next one arrives.
class CachedModel {
 public:
  // All references outlive the cache.
  CachedModel(TableCache& tables, const TrainerInfo& trainer,
              processing::Processor& processor = processing::serial_processor())
      : tables_(tables), trainer_(trainer), processor_(processor) {}

  void note(const core::Received& received);  // Call it with each message that the worker gets.
  void note(const core::Compute& step);       // Call it with each step that begins.
  // These two return null before the first whole model.
  std::optional<protocol::CommitMarker> marker() const;
  std::optional<core::Checkpoint> checkpoint() const;
  // Records the verdict's reasons that the coordinator has sent (coordinator/reasons.h).
  void add_reasons(core::Checkpoint& checkpoint) const;
  // Returns the next bytes of the flat vector, or null if the cache does not have them.
  Payload piece(const protocol::FetchWeights& wanted) const;

 private:
  struct Weights {
    Version version = 0;
    std::vector<Payload> dense;  // [shards]
  };
  struct Whole {
    protocol::Welcome welcome;  // Of the incarnation in which the model came.
    protocol::CommitMarker marker;
    std::vector<Payload> dense;
  };

  void note(const protocol::Finding& finding);
  void cache_if_marked();
  Payload shard(std::size_t server) const;  // It may lie on a GPU.
  Payload on_host(Payload values) const;

  TableCache& tables_;
  const TrainerInfo& trainer_;
  processing::Processor& processor_;
  protocol::Welcome welcome_;
  std::optional<Weights> last_step_;
  std::map<Version, protocol::CommitMarker> markers_;
  std::optional<Whole> cached_;
  core::RunStats reasons_;
  Version reasons_until_ = 0;  // Version of the last marker.
};

}  // namespace paceline::parameter_server
