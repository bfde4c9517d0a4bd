#include "paceline/core/lockstep/aggregator.h"

#include <algorithm>
#include <vector>

#include "paceline/algo/optim/mean.h"
#include "paceline/base/text.h"
#include "paceline/core/lockstep/exchange.h"

namespace paceline::core::lockstep {

Averager::Taken Averager::take(WorkerId worker, const protocol::Piece& piece,
                               const Payload& payload, Payload* sent) {
  if (piece.floats == 0) return Taken::Broken;
  const std::size_t bytes = Layout::packed_size(piece.floats, piece.compression);
  if (size_of(payload) != (piece.weight > 0 ? bytes : 0)) return Taken::Broken;
  const Attempt attempt{piece.exchange, piece.attempt};
  if (senders_[worker].attempt != attempt) forget(worker);
  Sender& sender = senders_[worker];
  sender.attempt = attempt;

  const Key key{attempt, piece.index, piece.workers, piece.floats, piece.compression};
  Terms& terms = open_[key];
  if (!terms.try_emplace(worker, Term{piece.weight, payload}).second) return Taken::Broken;
  ++sender.kept;
  if (terms.size() < piece.workers) return Taken::Kept;
  const Payload mean = average(terms, piece.floats, piece.compression);
  for (const auto& [each, term] : terms) {
    out_.send(worker_node(each), protocol::Mean{piece.exchange, piece.index, piece.attempt}, mean);
    --senders_[each].kept;
  }
  if (sent != nullptr) *sent = mean;
  open_.erase(key);
  return Taken::Averaged;
}

void Averager::forget(WorkerId worker) {
  const auto sender = senders_.extract(worker);
  if (!sender || sender.mapped().kept == 0) return;
  for (auto& [key, terms] : open_) terms.erase(worker);
  std::erase_if(open_, [](const auto& each) { return each.second.empty(); });
}

Payload Averager::average(const Terms& terms, std::size_t count, Compression compression) {
  double total = 0;
  for (const auto& [worker, term] : terms) total += term.weight;
  std::vector<MutablePayload> unpacked;
  std::vector<optim::Weighted> weighted;
  for (const auto& [worker, term] : terms) {
    if (term.weight == 0) continue;
    Payload values = term.values;
    if (compression != Compression::Float32) {
      Layout::unpack(values, compression,
                     floats(unpacked.emplace_back(pool_.take(count * sizeof(float)))));
      values = unpacked.back();
    }
    weighted.push_back({floats(values), static_cast<float>(term.weight / total)});
  }
  const MutablePayload mean = pool_.take(count * sizeof(float));
  if (weighted.empty()) {
    std::ranges::fill(floats(mean), 0.0F);
  } else {
    optim::mean_into(floats(mean), weighted, 1);
  }
  if (compression == Compression::Float32) return mean;
  return Layout::pack(floats(mean), compression, pool_);
}

Outputs Aggregator::step(Time now, const Input& input) {
  Outputs outputs;
  out_.begin(now, outputs);
  if (const auto* received = std::get_if<Received>(&input)) {
    const auto* piece = std::get_if<protocol::Piece>(&received->message);
    if (piece == nullptr || received->from.role != Role::Worker) return outputs;
    const WorkerId worker{received->from.index};
    if (averager_.take(worker, *piece, received->payload) == Averager::Taken::Broken ||
        averager_.kept(worker) > kMaxWindow) {
      out_.log(Level::Warning,
               cat("worker ", worker, " has sent a piece that does not fit, or too many"));
      out_.emit(Disconnect{received->from});
      averager_.forget(worker);
    }
  } else if (const auto* down = std::get_if<PeerDown>(&input)) {
    if (down->node.role == Role::Worker) averager_.forget({down->node.index});
  } else if (const auto* request = std::get_if<StopRequested>(&input)) {
    out_.emit(Stop{request->exit_code, request->why});
  }
  return outputs;
}

}  // namespace paceline::core::lockstep
