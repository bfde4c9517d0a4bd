#include "paceline/parameter_server/push/coded/shard_sum.h"

#include <algorithm>
#include <new>
#include <utility>

#include "paceline/coding/encode.h"
#include "paceline/optim/mean.h"
#include "paceline/parameter_server/push/codes.h"

namespace paceline::parameter_server::coded {

// Two incarnations of a worker push the same word, so the first one is enough. The server may also
// hold a push of an older version, until a new coordinator hears of it.
Words held_words(const ServerView& view, const protocol::Coding& coding) {
  Words words;
  view.workers.for_each([&](const WorkerPushes& worker) {
    const auto held = std::ranges::find(worker.held, view.version, &HeldPush::version);
    if (held == worker.held.end()) return;
    if (const auto slot = slot_in(coding, held->push.worker)) words.emplace(*slot, held->payload);
  });
  return words;
}

std::vector<std::uint32_t> senders_of(const Words& words) {
  std::vector<std::uint32_t> senders;
  for (const auto& [slot, word] : words) senders.push_back(slot);
  return senders;
}

void ShardSum::decode(Decoder decoder, Words words, core::Outbox& out) {
  state_->is_busy = true;
  out.emit(core::Decode{[state = state_, run = std::move(decoder), all = std::move(words)] {
    try {
      std::vector<std::span<const float>> payloads;
      for (const auto& [slot, payload] : all) payloads.push_back(floats(payload));
      state->outcome = run(senders_of(all), payloads, state->values);
    } catch (const std::bad_alloc&) {
      state->outcome = fail(Code::Refused, "the machine has no memory to rebuild the gradients");
    }
    state->is_busy = false;
  }});
}

void ShardSum::take_mean(const protocol::Update& update, const PushMerger::Take& take) const {
  const float divisor = optim::weight_of(update.weight, update.largest);
  take(0, optim::Mean(state_->values, divisor));
}

}  // namespace paceline::parameter_server::coded
