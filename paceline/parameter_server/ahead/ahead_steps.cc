#include "paceline/parameter_server/ahead/ahead_steps.h"

#include <algorithm>
#include <utility>

namespace paceline::parameter_server {
namespace {

class PredictedPass final : public GradientEncoder {
 public:
  PredictedPass(std::shared_ptr<Predictor> predictor, Predictor::Pass pass)
      : predictor_(std::move(predictor)), pass_(std::move(pass)) {}

  core::GradientComputed make(Trainer& trainer, const core::Compute& compute,
                              const std::atomic<bool>& cancelled) override {
    return predictor_->compute(trainer, compute, pass_, cancelled);
  }

 private:
  std::shared_ptr<Predictor> predictor_;
  Predictor::Pass pass_;
};

// Gives an encoder a gradient that is computed already. So each compression takes it as any other.
class FinishedGradient final : public Trainer {
 public:
  explicit FinishedGradient(const core::GradientComputed& mean) : mean_(mean) {}

  const TrainerInfo& info() const override { return info_; }
  void initial_parameters(std::span<float> /*parameters*/) override {}

  std::vector<core::PushPart> finished_gradient() const override { return mean_.parts; }
  Result<BatchResult> compute_gradient(const BatchRequest& /*batch*/, ConstShards /*parameters*/,
                                       Shards /*gradient*/) override {
    return BatchResult{mean_.loss.value_or(0), mean_.took, mean_.hyperparameters, mean_.reduction,
                       mean_.findings};
  }

 private:
  const core::GradientComputed& mean_;
  TrainerInfo info_;
};

core::GradientComputed encode_mean(const core::Compute& push, const core::GradientComputed& mean) {
  if (mean.samples == 0) return mean;
  FinishedGradient trainer(mean);
  core::GradientComputed encoded = carry_out(push, trainer, std::atomic<bool>(false));
  if (encoded.problem.empty()) encoded.problem = mean.problem;
  return encoded;
}

// Makes `pass` describe the mean of itself and the earlier passes.
void include_earlier(core::GradientComputed& pass, const core::GradientComputed& earlier) {
  const double total = weight_of(earlier) + weight_of(pass);
  const double share = total > 0 ? weight_of(earlier) / total : 0;
  const auto mean_of = [=](double old, double own) { return share * old + (1 - share) * own; };
  protocol::Reduction& reduction = pass.reduction;
  pass.loss = static_cast<float>(mean_of(static_cast<double>(earlier.loss.value_or(0)),
                                         static_cast<double>(pass.loss.value_or(0))));
  if (reduction.loss && earlier.reduction.loss)
    reduction.loss = mean_of(*earlier.reduction.loss, *reduction.loss);
  if (reduction.weight) reduction.weight = total;
  reduction.max_norm = std::max(reduction.max_norm, earlier.reduction.max_norm);
  reduction.max_value = std::max(reduction.max_value, earlier.reduction.max_value);
  merge_hyperparameters(pass.hyperparameters, earlier.hyperparameters, share);
  pass.samples += earlier.samples;
  pass.took += earlier.took;
}

}  // namespace

bool is_predicted(const core::Compute& pass) {
  return dynamic_cast<const PredictedPass*>(pass.encoder.get()) != nullptr;
}

core::Compute AheadSteps::open(core::Compute released, const protocol::Lookahead& terms) {
  const core::Compute weights{.parameters = released.parameters, .heads = released.heads};
  open_ = Open{.step = released.step,
               .weights = weights,
               .terms = terms,
               .release = Release{weights, terms}};
  released.encoder = pass({released.begin, released.count}, released.batch).encoder;
  return released;
}

// A push names its failed samples after the others, so a failure is the step's last pass.
bool AheadSteps::may_compute() const {
  return open_ && open_->mean.problem.empty() &&
         open_->sent + open_->samples <= open_->terms.max_missing;
}

core::Compute AheadSteps::pass(protocol::Range samples, std::uint64_t batch) {
  using enum Predictor::Pass::Weights;
  Open& open = *open_;
  Predictor::Pass pass{.weights = Continued,
                       .terms = open.terms,
                       .mean = open.mean.parts,
                       .mean_weight = weight_of(open.mean)};
  if (open.passes++ == 0) {
    pass.weights = open.sent == 0 ? Fresh : Rebased;
    open.begin = samples.begin;
  }
  open.samples += samples.count;
  return {.step = open.step,
          .begin = samples.begin,
          .count = samples.count,
          .batch = batch,
          .parameters = open.weights.parameters,
          .heads = open.weights.heads,
          .encoder = std::make_shared<PredictedPass>(predictor_, std::move(pass))};
}

void AheadSteps::add(core::GradientComputed pass) {
  core::GradientComputed& mean = open_->mean;
  if (mean.samples > 0 && pass.samples == 0) {
    mean.problem = std::move(pass.problem);
    return;
  }
  if (mean.samples > 0) include_earlier(pass, mean);
  mean = std::move(pass);
}

void AheadSteps::release(core::Compute weights, std::optional<protocol::Lookahead> terms) {
  weights.exact_parameters.clear();
  open_->release = {std::move(weights), std::move(terms)};
}

core::Encode AheadSteps::close(PushId push, std::shared_ptr<GradientEncoder> encoder,
                               bool has_samples) {
  Open step = *std::exchange(open_, std::nullopt);
  auto& [weights, terms] = *step.release;
  if (terms && has_samples && step.mean.problem.empty() && step.samples <= terms->max_missing)
    open_ = Open{.step = step.step + 1, .weights = weights, .terms = *terms, .sent = step.samples};
  closed_ = Closed{.samples = step.samples, .passes = step.passes, .begins_next = is_open()};
  if (step.sent > 0) closed_->earlier_weights = step.weights.heads.front().version;
  weights.step = step.step;
  weights.begin = step.begin;
  weights.count = step.mean.samples;
  weights.encoder = std::move(encoder);
  return {[push, job = std::move(weights), mean = std::move(step.mean)] {
    return core::Encoded{push, encode_mean(job, mean)};
  }};
}

}  // namespace paceline::parameter_server
