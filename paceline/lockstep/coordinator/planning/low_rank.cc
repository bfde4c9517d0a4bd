#include "paceline/lockstep/coordinator/planning/low_rank.h"

#include <utility>

#include "paceline/algo/coding/low_rank_options.h"
#include "paceline/base/text.h"
#include "paceline/lockstep/planner/choice.h"

namespace paceline::core::lockstep {
namespace {

std::uint64_t first_rank(const std::string& code, const protocol::Enroll& script) {
  const auto options = coding::parse_low_rank(code);
  return options && options->rank ? *options->rank : std::max(script.samples, script.units);
}

std::vector<TensorShape> matrices_of(const protocol::Enroll& script) {
  std::vector<TensorShape> shapes;
  for (const Tensor& tensor : script.tensors) shapes.push_back(tensor.matrix());
  return shapes;
}

}  // namespace

LowRank::LowRank(const RunState& run, Job& job)
    : run_(run),
      script_(job.script),
      situation_(job.situation),
      first_rank_(first_rank(run.options.code, job.script)),
      tracker_(matrices_of(job.script), first_rank_) {
  publish();
}

void LowRank::take(const protocol::Report& report) {
  for (const std::uint32_t tensor : report.high_ranks) tracker_.fail(tensor, steps_);
  if (!report.high_ranks.empty()) publish();
}

void LowRank::take(const protocol::Projection& reading) {
  if (!reading.entries.empty()) is_promising_ = reading.has_low_rank;
}

void LowRank::end_round(bool had_gradients, std::span<const Candidate> workers) {
  if (had_gradients && (steps_ == 0 || can_fail())) ++steps_;
  publish();
  if (is_promising_ && run_.options.code.empty()) advise(workers);
}

// After a failed check, an exact step sends the tensor again. A coded step must be repeated, which
// needs the script's loader and optimizer.
bool LowRank::can_fail() const {
  return situation_.user.code.empty() || script_.auditing.is_possible;
}

std::optional<Plan> LowRank::test_plan(std::span<const Candidate> candidates) const {
  if (steps_ > 0 || situation_.saved_bytes == 0 || can_fail()) return std::nullopt;
  Situation uncoded = situation_;
  uncoded.user.code.clear();
  return choose(uncoded, candidates, {});
}

std::string LowRank::around(const std::string& code) const {
  if (!situation_.user.has_sketches) return code;
  return code.empty() ? "lowrank" : cat("lowrank(", code, ")");
}

double LowRank::saved_bytes() const {
  const Layout layout(script_.tensors, tracker_.at(steps_));
  return situation_.float32_bytes - static_cast<double>(layout.size() * sizeof(float));
}

void LowRank::publish() {
  if (!situation_.user.has_sketches || situation_.ranks == tracker_.at(steps_)) return;
  situation_.ranks = tracker_.at(steps_);
  situation_.saved_bytes = saved_bytes();
  const auto size_at = std::bind_front(coding::low_rank_size, coding::LowRankForm::Sketch);
  run_.metrics.set_layers(largest_layers(script_.tensors, situation_.ranks, size_at));
  warn_without_saving();
}

void LowRank::warn_without_saving() {
  const auto warning = coding::no_saving_warning(script_.tensors, first_rank_, situation_.ranks);
  if (warning && !std::exchange(has_warned_, true)) run_.out.log(Level::Warning, *warning);
}

void LowRank::advise(std::span<const Candidate> workers) {
  const std::string& advice = run_.stats.lockstep->advice;
  if (!advice.empty() || std::ranges::none_of(workers, &Candidate::is_remote)) return;
  const double gain = situation_.float32_bytes / (situation_.float32_bytes - saved_bytes());
  const std::optional<double> step = seconds_alone(situation_, workers);
  if (gain < 2 || !step) return;
  const double exchange = situation_.corrections.gradient_seconds(situation_, workers);
  if (exchange < *step / static_cast<double>(workers.size())) return;
  run_.metrics.set_advice(
      cat("the network limits this run, and wide dense layers have most of the weights. With "
          "--code lowrank, exact steps would send about ",
          fixed(gain, 0), " times fewer bytes"));
  run_.out.log(Level::Warning, advice);
}

}  // namespace paceline::core::lockstep
