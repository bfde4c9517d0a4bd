#include "paceline/lockstep/exchange/aggregator.h"

#include <algorithm>
#include <vector>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/optim/mean.h"
#include "paceline/protocol/validate.h"

namespace paceline::lockstep {

Averager::Taken Averager::take(WorkerId worker, const protocol::Bucket& bucket,
                               const Payload& payload, Payload* sent) {
  const bool is_sized = bucket.weight > 0 ? fits(bucket.format, payload) : size_of(payload) == 0;
  if (!is_sized || (bucket.format.floats == 0 && bucket.format.compression != Compression::Sparse))
    return Taken::Broken;
  const Attempt attempt{bucket.exchange, bucket.attempt};
  if (senders_[worker].attempt != attempt) forget(worker);
  Sender& sender = senders_[worker];
  sender.attempt = attempt;

  const Key key{attempt, bucket.index, bucket.workers, bucket.format};
  Terms& terms = open_[key];
  if (!terms.try_emplace(worker, Term{bucket.weight, payload}).second) return Taken::Broken;
  ++sender.kept;
  if (terms.size() < bucket.workers) return Taken::Kept;
  feedback_.begin(ErrorFeedback::id_of(bucket.exchange, bucket.attempt), bucket.committed);
  const std::vector<Summand> messages = forwarded(terms, bucket.format);
  const Payload mean =
      messages.empty() ? average(terms, bucket.format) : pack_summands(messages, pool_);
  std::size_t own = 0;
  for (const auto& [receiver, term] : terms) {
    Payload answer = mean;
    if (!messages.empty() && term.weight > 0) {
      std::vector<Summand> others = messages;
      others[own] = {messages[own].share};
      answer = pack_summands(others, pool_);
      ++own;
    }
    out_.send(worker_node(receiver), protocol::Mean{bucket.exchange, bucket.index, bucket.attempt},
              answer);
    Sender& source = senders_[receiver];
    PACELINE_CHECK(source.attempt == attempt && source.kept > 0, "a mean has one attempt");
    --source.kept;
  }
  if (sent != nullptr) *sent = mean;
  open_.erase(key);
  return Taken::Averaged;
}

void Averager::forget(WorkerId worker) {
  const auto sender = senders_.extract(worker);
  if (!sender || sender.mapped().kept == 0) return;
  for (auto& [key, terms] : open_) terms.erase(worker);
  std::erase_if(open_, [](const auto& entry) { return entry.second.empty(); });
}

// Returns nothing if the terms must be summed.
std::vector<Summand> Averager::forwarded(const Terms& terms, const BucketFormat& format) {
  if (format.compression != Compression::Sparse || terms.size() > 2) return {};
  double total = 0;
  for (const auto& [worker, term] : terms) total += term.weight;
  std::vector<Summand> messages;
  for (const auto& [worker, term] : terms) {
    if (term.weight == 0) continue;
    messages.push_back(summands_of(format, term.values).front());
    messages.back().share = static_cast<float>(term.weight / total);
  }
  return messages;
}

Payload Averager::average(const Terms& terms, const BucketFormat& format) {
  std::vector<Term> sent;
  double total = 0;
  for (const auto& [worker, term] : terms) {
    if (term.weight > 0) sent.push_back(term);
    total += term.weight;
  }
  if (sent.empty()) return pack(format, std::vector<float>(format.floats), pool_);
  return compression::is_lossy(format.compression) ? sparse_mean(sent, total, format)
                                                   : dense_mean(sent, total, format);
}

Payload Averager::sparse_mean(std::span<const Term> terms, double total,
                              const BucketFormat& format) {
  if (terms.size() == 1) return terms.front().values;
  const MutablePayload sums = pool_.take(std::max<std::size_t>(format.floats * sizeof(float), 1));
  const std::span<float> mean = floats(sums);
  std::ranges::fill(mean, 0.0F);
  std::uint32_t groups = 1;
  float largest = 0;
  for (const Term& term : terms) {
    add_unpacked(format, term.values, static_cast<float>(term.weight / total), mean);
    groups = std::max(groups, summands_of(format, term.values).front().groups);
    largest = std::max(largest, magnitude_of(format, term.values).largest);
  }
  return feedback_.pack(format, mean, pool_, groups, 4 * largest);  // See MergeGuard.
}

Payload Averager::dense_mean(std::span<const Term> terms, double total,
                             const BucketFormat& format) {
  MutablePayload mean = pool_.take(dense_bytes(format));
  const auto [wide, narrow] = dense_parts(format, mean);
  std::vector<optim::Weighted> wide_terms;
  std::vector<kernels::Term> narrow_terms;
  for (const Term& term : terms) {
    const auto share = static_cast<float>(term.weight / total);
    wide_terms.push_back({floats(term.values).first(wide.count), share});
    narrow_terms.push_back({dense_parts(format, term.values).back().values, share});
  }
  optim::mean_into(floats(mean).first(wide.count), wide_terms, 1, processor_);
  optim::mean_into({static_cast<kernels::Half*>(narrow.values), narrow.count}, narrow_terms,
                   processor_);
  return mean;
}

core::Outputs Aggregator::step(Time now, const core::Input& input) {
  core::Outputs outputs;
  out_.begin(now, outputs);
  if (const auto* received = std::get_if<core::Received>(&input)) {
    const auto* bucket = std::get_if<protocol::Bucket>(&received->message);
    if (bucket == nullptr || received->from.role != Role::Worker) return outputs;
    const WorkerId worker{received->from.index};
    if (bucket->format.floats > protocol::kMaxBucketFloats ||
        averager_.take(worker, *bucket, received->payload) == Averager::Taken::Broken ||
        averager_.kept(worker) > kMaxWindow) {
      out_.log(core::Level::Warning,
               cat("worker ", worker, " has sent a bucket that does not fit, or too many"));
      out_.emit(core::Disconnect{received->from});
      averager_.forget(worker);
    }
  } else if (const auto* down = std::get_if<core::PeerDown>(&input)) {
    if (down->node.role == Role::Worker) averager_.forget({down->node.index});
  } else if (const auto* request = std::get_if<core::StopRequested>(&input)) {
    out_.emit(core::Stop{request->exit_code, request->why});
  }
  return outputs;
}

}  // namespace paceline::lockstep
