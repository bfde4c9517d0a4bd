#include "tests/sim/lockstep/judge.h"

#include <algorithm>
#include <cmath>
#include <numeric>

#include "paceline/base/text.h"

namespace paceline::sim::lockstep {
namespace {

using paceline::lockstep::Ranges;
constexpr std::size_t kWeights = Model::kWeights;
constexpr float kRounding = 1e-3F;

}  // namespace

Judge::Judge(const Program& program, bool has_faults)
    : program_(program),
      has_faults_(has_faults),
      counters_(program.counts ? program.steps * program.global_batch : 0),
      attempts_(counters_),
      may_lack_(counters_) {
  Model model = first_model(0);
  std::vector<float> mean(kWeights);
  model.values.resize(kWeights);
  alone_.push_back(model.values);
  for (std::uint64_t step = 0; step < program.steps; ++step) {
    for (std::uint32_t pass = 0; pass < program.exchanges && !program.skips(step, 0, 1); ++pass) {
      gradient(model, {{step * program.global_batch, program.global_batch}}, false, true, mean);
      update(model, mean, 0, step);
    }
    alone_.push_back(model.values);
  }
}

std::vector<Tensor> Judge::tensors() const {
  return {{.name = "weights", .shape = {kWeights}},
          {.name = "others", .shape = {2 * counters_ + program_.padding + 1}}};
}

// A script that sets no seed has other first weights on each worker.
Model Judge::first_model(std::uint64_t seed) {
  Model model{std::vector<float>(kWeights + 2 * counters_ + program_.padding + 1)};
  model.values.back() = program_.sets_seed ? 0 : static_cast<float>(seed % 7);
  return model;
}

void Judge::gradient(const Model& model, const Ranges& parts, bool is_last, bool is_shared,
                     std::span<float> gradient) {
  std::ranges::fill(gradient, 0.0F);
  const float each = 1 / static_cast<float>(paceline::lockstep::count_of(parts));
  for (const protocol::Range& part : parts) {
    for (std::uint64_t at = part.begin; at < part.begin + part.count; ++at) {
      for (std::size_t i = 0; i < kWeights; ++i) {
        gradient[i] += each * (model.values[i] - std::sin(static_cast<float>(at * (i + 1))) - 1);
      }
      if (program_.spike_every > 0 && (at + 1) % program_.spike_every == 0) {
        gradient[0] += each * program_.spike;
      }
      if (!is_last || at >= counters_) continue;
      gradient[kWeights + at] += each;
      gradient[kWeights + counters_ + at] +=
          each * static_cast<float>(is_shared ? 1 : ++attempts_[at]);
    }
  }
}

void Judge::update(Model& model, std::span<const float> gradient, double weight,
                   std::uint64_t step) {
  if (is_rounded_) stir(std::span(model.values).last(program_.padding), step, 1e-3F);
  model.momentum = 0.8F * model.momentum + gradient[0] * gradient[0];
  for (std::size_t i = 0; i < kWeights; ++i) {
    model.values[i] -= 0.1F * gradient[i] / (1 + model.momentum);
  }
  for (std::size_t i = kWeights; weight > 0 && i < kWeights + 2 * counters_; ++i) {
    model.values[i] += static_cast<float>(weight) * gradient[i];
  }
}

void Judge::skipped(const Ranges& parts) {
  for (const protocol::Range& part : parts) {
    for (std::uint64_t at = part.begin; at < std::min(part.begin + part.count, counters_); ++at) {
      may_lack_[at] = true;
    }
  }
}

// A script that skips a synchronous step takes it that all others skip it too. If they are lost,
// nobody can know better.
void Judge::see(const protocol::Assign& assign) {
  constexpr float kBFloat16Tolerance = 1e-2F;
  is_rounded_ = is_rounded_ || assign.encoding.compression != Compression::Float32;
  if (assign.encoding.compression == Compression::BFloat16) tolerance_ = kBFloat16Tolerance;
  const bool is_skipped =
      paceline::lockstep::exchanges_gradients(assign.mode) && program_.skips(assign.step, 0, 1);
  if (is_skipped && (has_faults_ || !program_.skips_alone)) skipped(assign.covers);
}

bool Judge::is_garbage(std::span<const float> model) { return !(std::abs(model[1]) < 100); }

std::string Judge::check(std::span<const float> model, const protocol::Position& position) {
  if (is_garbage(model)) return {};  // Invariant 12 says where corrupt weights may be.
  if (std::string wrong = check_id(model, position); !wrong.empty()) return wrong;
  if (std::string wrong = check_counters(model, position); !wrong.empty()) return wrong;
  // If only one worker skips a step, no run of the script alone is there to compare with.
  if (!position.is_exact || program_.skips_alone) return {};
  if (paceline::lockstep::count_of(position.trained) != position.step * program_.global_batch) {
    return "invariant 14: an exact replica owes samples";
  }
  for (std::size_t i = 0; i < kWeights; ++i) {
    const float alone = alone_.at(position.step)[i];
    if (std::abs(model[i] - alone) < tolerance_) continue;
    return cat("invariant 14: an exact replica has the weight ", model[i], " at step ",
               position.step, ", and the script alone has ", alone);
  }
  return {};
}

std::string Judge::check_id(std::span<const float> model, const protocol::Position& position) {
  const double sum = std::accumulate(
      model.begin(), model.begin() + static_cast<std::ptrdiff_t>(kWeights + counters_),
      static_cast<double>(model.back()));
  if (sums_.try_emplace({position.weights, position.step}, sum).first->second == sum) return {};
  return cat("invariant 13: two replicas of step ", position.step,
             " have one id and other weights");
}

std::string Judge::check_flags(const FlagHistory& history, const protocol::Position& position) {
  const auto first = reduced_flags_.try_emplace({position.weights, position.step}, history).first;
  if (first->second == history) return {};
  return cat("invariant 13: two replicas of step ", position.step,
             " have one id and other reduced flags");
}

std::string Judge::check_counters(std::span<const float> model,
                                  const protocol::Position& position) const {
  if (is_rounded_) return {};  // Lossy compression has changed the counters too.
  const protocol::Range* range = position.trained.data();
  const protocol::Range* const end = range + position.trained.size();
  const float* const counters = model.data() + kWeights;
  for (std::uint64_t at = 0; at < counters_; ++at) {
    if (range != end && at >= range->begin + range->count) ++range;
    const bool is_claimed = range != end && at >= range->begin;
    const float counter = counters[at];
    if (counter < kRounding && counter > -kRounding) {
      if (!is_claimed || may_lack_[at]) continue;
      return cat("invariant 6: the replica claims position ", at, ", and has not seen it");
    }
    if (!is_claimed)
      return cat("invariant 6: the replica has seen position ", at, ", and denies it");
    const float attempt = counters[counters_ + at] / counter;
    if (counter < 0 || counter > 1 + kRounding || std::abs(attempt - std::round(attempt)) > 0.01F) {
      return cat("invariant 6: the replica has seen position ", at, " twice");
    }
  }
  return {};
}

}  // namespace paceline::sim::lockstep
