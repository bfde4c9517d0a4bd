#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <vector>

#include "paceline/coding/code.h"
#include "paceline/parameter_server/push/push.h"

namespace paceline::parameter_server::coded {

using Words = std::map<std::uint32_t, Payload>;  // by the worker's number in the code

// Returns the payloads that the server holds for its present version.
Words held_words(const ServerView& view, const protocol::Coding& coding);
std::vector<std::uint32_t> senders_of(const Words& words);

// The sum of one shard's gradients under a low-rank code. Rebuilding large matrices takes long, and
// the server must answer its peers meanwhile. So the compute thread decodes the sum.
class ShardSum {
 public:
  using Outcome = Result<std::vector<std::uint32_t>>;  // Tensors that had no low rank.
  using Payloads = std::span<const std::span<const float>>;
  using Decoder = std::function<Outcome(coding::Survivors, Payloads, std::span<float> sum)>;

  explicit ShardSum(std::size_t size) { state_->values.resize(size); }

  bool is_busy() const { return state_->is_busy; }
  // The other methods require !is_busy(). The decoder may outlive this object.
  void decode(Decoder decoder, Words words, core::Outbox& out);
  const Outcome& outcome() const { return state_->outcome; }
  // Hands out the update's mean, as PushMerger::merge() does.
  void take_mean(const protocol::Update& update, const PushMerger::Take& take) const;

 private:
  // The compute thread owns this while `is_busy`.
  struct State {
    std::vector<float> values;
    Outcome outcome;
    std::atomic<bool> is_busy = false;
  };

  std::shared_ptr<State> state_ = std::make_shared<State>();
};

}  // namespace paceline::parameter_server::coded
