// Tells the user why the planner chose a plan, and what would let more workers help.

#include <cmath>

#include "paceline/base/text.h"
#include "paceline/lockstep/planner/choice.h"
#include "paceline/lockstep/planner/cost_model.h"

namespace paceline::lockstep {
namespace {

// Seconds of a step below which Paceline's own overhead hides the speeds of the workers.
constexpr double kShortStep = 0.01;

std::string time_text(double seconds) {
  if (seconds >= 10) return cat(fixed(seconds, 0), " s");
  if (seconds >= 1) return cat(fixed(seconds, 1), " s");
  return cat(fixed(1e3 * seconds, seconds < 0.01 ? 1 : 0), " ms");
}

// Shows relative shares. Counts of samples cover a whole accumulation window, so they could exceed
// the batch size that the user has set, and look like a mistake.
std::string shares_text(const Plan& plan) {
  double all = 0;
  for (const auto& [id, share] : plan.shares) all += real(share);
  std::vector<std::string> shares;
  for (const auto& [id, share] : plan.shares)
    shares.push_back(cat(fixed(100 * real(share) / all, 0), "%"));
  return join(shares, " + ");
}

std::string sitting_out_text(const Estimator& estimator, const Plan& plan) {
  std::set<WorkerId> ids;
  for (const Candidate& worker : estimator.all) ids.insert(worker.id);
  std::vector<std::string> out;
  for (const WorkerId id : ids) {
    if (!plan.shares.contains(id)) out.push_back(cat(id));
  }
  if (out.empty()) return "";
  return cat(out.size() == 1 ? "; worker " : "; workers ", join(out),
             out.size() == 1 ? " is" : " are", " idle, because more workers would not save time");
}

std::string resizing_text(const Candidates& all) {
  double seconds = 0;
  for (const Candidate& worker : all) seconds = std::max(seconds, worker.resizes.seconds());
  if (seconds < 1) return "";
  return cat("; the first step with a new share took ", time_text(seconds), " longer");
}

std::string split_text(const Estimator& estimator, const Plan& plan, const std::string& action) {
  const double step = CostModel::of(plan.mode, estimator)->compute(plan);
  const std::string why =
      estimator.input.user.merges || estimator.input.user.forces_sharing
          ? "as you have asked"
          : cat("because an exchange takes ", time_text(estimator.gradient_exchange(plan)),
                " beside a step of ", time_text(step));
  const sync::Batching& batch = estimator.input.batch;
  const bool keeps_batches = batch.grain > 1 && batch.multiple % batch.grain == 0;
  const char* const division =
      keeps_batches ? "share the batches of each step" : "split each batch";
  return cat(plan.shares.size(), " workers ", division, " (", shares_text(plan), ") and ", action,
             ", ", why, sitting_out_text(estimator, plan), resizing_text(estimator.all));
}

std::string synchronous_text(const Estimator& estimator, const Plan& plan) {
  const std::string backend = estimator.input.backend(plan);
  if (!backend.empty()) return cat("make synchronous steps over ", backend, " (not encrypted)");
  if (!estimator.is_remote(plan)) return "make synchronous steps";
  const bool is_short = plan.encoding.compression == Compression::BFloat16;
  return cat("make synchronous steps over TLS", is_short ? " in bfloat16" : "");
}

std::string merge_text(const Plan& plan) {
  const auto [compression, bits, final_bits] = plan.encoding;
  const auto when = plan.steps == 1 ? " at every step" : cat(" after ", plan.steps, " local steps");
  if (compression != Compression::Sparse) return cat("merge", when);
  return cat("merge in ", fixed(bits, bits < 1 ? 2 : 1), " bits per weight", when);
}

// Gives the times, and calls no worker slow. With a high fixed cost per step, an identical worker
// also needs long for a small part.
std::string small_part_text(const Estimator& estimator, WorkerId reference) {
  const std::string whole = time_text(estimator.alone);
  constexpr const char* kFix = "; a larger batch (which changes the training)";
  if (estimator.alone < kShortStep)
    return cat("a step of ", whole, " is too short to share", kFix, " would help");
  const sync::Batching& batch = estimator.input.batch;
  const std::uint64_t part = std::max(batch.min_part, batch.samples / 12);
  double seconds = HUGE_VAL;
  for (const Candidate& worker : estimator.all) {
    if (worker.id == reference) continue;
    const double overhead = estimator.overhead(worker, Traffic::Gradients);
    seconds = std::min(seconds, estimator.time_of(worker).of(part) + overhead);
  }
  return cat("another worker would need ", time_text(seconds), " for ",
             fixed(100 * real(part) / real(batch.samples), 0),
             "% of a batch, and a whole step takes ", whole, kFix,
             " or a faster machine would help");
}

// Says why the run does not share, although the cost model expects faster steps. `step` is in
// seconds, and includes the upkeep.
const char* cost_text(const Estimator& estimator, double step) {
  if (step * kMinGain >= estimator.alone)
    return "another worker would cost more time in audits and between epochs than it saves";
  if (!estimator.input.may_share)
    return "the last try of sharing has lost time. The run tries again later";
  return "too few steps remain to make up for the start-up cost of another worker";
}

// Under an asynchronous policy the workers compute while their gradients travel. A slow link gets
// four bits for each weight.
double asynchronous_seconds(const Estimator& estimator, const Plan& shared) {
  double sending = 0;
  for (const Candidate& worker : estimator.members(shared)) {
    if (worker.is_remote)
      sending += worker.link.seconds_per_byte * estimator.input.float32_bytes / 8;
  }
  return std::max(sending, CostModel::of(shared.mode, estimator)->compute(shared));
}

double merging_seconds(const Estimator& estimator) {
  PlannerInput input = estimator.input;
  input.user = {.merges = true};
  input.corrections = {};
  const std::optional<Plan> plan = choose(input, estimator.all, {});
  return plan ? plan->step_seconds : HUGE_VAL;
}

// Names the other ways of training that this script may use, if their steps would be faster.
std::string alternatives_text(const Estimator& estimator, const Plan& shared) {
  const PlannerInput& input = estimator.input;
  if (input.user.is_exact) return "";
  std::vector<std::string> options;
  const auto add = [&](const char* option, double seconds) {
    if (kMinGain * seconds < estimator.alone)
      options.push_back(
          cat(option, " (up to ", fixed(estimator.alone / seconds, 1), " times as fast)"));
  };
  if (input.suits_servers) add("--sync dssp", asynchronous_seconds(estimator, shared));
  if (input.suits_merges) add("--merge", merging_seconds(estimator));
  if (options.empty()) return "";
  return cat(". Or try ", join(options, " or "), ", which changes the result");
}

// Says what would let a second worker help.
std::string obstacle_text(Estimator estimator, WorkerId reference) {
  const PlannerInput& input = estimator.input;
  if (estimator.all.size() == 1) return "no other worker is there";
  if (input.is_indivisible()) return "its batch cannot be divided";
  estimator.participation = Participation::Useful;
  const auto gradients = CostModel::of(protocol::Mode::Synchronous, estimator);
  const std::vector<Plan> plans = gradients->plans(estimator.all);
  const auto is_nearly_all = [&](const auto& share) {
    return 12 * share.second > 11 * input.batch.samples;
  };
  if (plans.empty() || std::ranges::any_of(plans.front().shares, is_nearly_all))
    return small_part_text(estimator, reference);
  const Plan& plan = plans.front();
  if (gradients->compute(plan) * kMinGain > estimator.alone)
    return "a part of a batch is hardly faster than the whole; a larger batch (which changes the "
           "training) would help";
  const double step = gradients->step_seconds(plan);
  if (step * kMinGain < estimator.alone)
    return cat(cost_text(estimator, step + gradients->amortized_overhead(plan)),
               "; --split-batches on uses all workers",
               input.may_share ? "" : alternatives_text(estimator, plan));
  return cat("an exchange takes ", time_text(estimator.gradient_exchange(plan)),
             " and a whole step ", time_text(estimator.alone), "; ", kNetworkObstacle,
             alternatives_text(estimator, plan));
}

}  // namespace

std::string explain(const PlannerInput& input, std::span<const Candidate> candidates,
                    const Plan& plan) {
  const Estimator estimator(input, candidates);
  if (plan.mode == protocol::Mode::Local) return split_text(estimator, plan, merge_text(plan));
  if (plan.mode != protocol::Mode::Alone)
    return split_text(estimator, plan, synchronous_text(estimator, plan));
  const WorkerId reference = plan.shares.begin()->first;
  std::string times;
  if (input.timed && candidates.size() > 1) {
    times = cat("a shared step took ", time_text(input.timed->shared), ", and a step alone ",
                time_text(input.timed->alone), ", and ");
  }
  return cat("worker ", reference, " trains alone, because ", times,
             obstacle_text(estimator, reference));
}

std::string way_to_share(const protocol::Enroll& script, const UserChoices& user,
                         bool suits_servers) {
  // Each worker runs all batches of such a step. The script's own note names the missing line.
  if (script.samples > script.global_batch)
    return "let them share the batches that a step accumulates";
  if (!suits_servers || user.is_exact) return "accumulate gradients, which changes the training";
  // The parameter server refuses such a script, unless the user tells it to keep the batches whole.
  return cat("accumulate gradients, or try --sync elastic_bsp --split-batches off",
             script.auditing.may_count ? " --accept-difference counter" : "",
             user.merges ? " without --merge" : "", ". Both change the training");
}

}  // namespace paceline::lockstep
