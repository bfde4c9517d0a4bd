#include "paceline/experiments/compare.h"

#include <algorithm>
#include <map>
#include <numeric>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/coding/registry.h"
#include "paceline/experiments/lockstep.h"
#include "paceline/experiments/sim_observer.h"
#include "paceline/parameter_server/push/coded/library.h"
#include "paceline/sim/simulate.h"
#include "paceline/sync/registry.h"

namespace paceline::experiments {
namespace {

// Without training, the model has one float for each server and component of the code. Each
// position of the stream then stands for a whole batch.
constexpr std::uint64_t kDataset = 4096;
// Positions for each worker in a batch that is split.
constexpr std::uint64_t kPartsOfWorker = 16;
constexpr std::uint64_t kUnbounded = std::uint64_t{1} << 62U;
constexpr std::size_t kLongestList = 200;  // Most characters in the list of lost processes.
// Limit of a run's virtual time. Even a run that only waits costs simulation time.
constexpr Duration kLimit = std::chrono::seconds(10'000'000);

// A comma may also follow a policy's name, as in "elastic_bsp,predictor=last".
std::string with_colon(std::string policy) {
  if (const std::size_t end = policy.find_first_of(":,"); end != policy.npos) policy[end] = ':';
  return policy;
}

// A policy may end with this option, which stands for the key sync.take_over.
constexpr std::string_view kNoTakeover = "take_over=false";

std::string without_takeover_option(std::string policy) {
  if (policy.ends_with(cat(",", kNoTakeover)) || policy.ends_with(cat(":", kNoTakeover)))
    policy.resize(policy.size() - kNoTakeover.size() - 1);
  return policy;
}

// Writes down the pushes of a run.
class Recorder final : public sim::Observer {
 public:
  explicit Recorder(std::vector<PushRecord>* pushes) : pushes_(pushes) {}

  void released(const PushId& push, Time at) override {
    open_[push] = {.worker = push.worker.value,
                   .step = push.step,
                   .start = to_seconds(at),
                   .version = version_};
  }
  void pushed(const PushId& push, Time at) override {
    const auto open = open_.find(push);
    if (open == open_.end()) return;
    open->second.end = to_seconds(at);
    open->second.staleness = version_ - open->second.version;
  }
  void updated(std::span<const PushId> pushes, Time at) override {
    for (const PushId& push : pushes) {
      const auto open = open_.find(push);
      if (open == open_.end()) continue;
      open->second.applied = to_seconds(at);
      open->second.staleness = version_ - open->second.version;
      pushes_->push_back(open->second);
      open_.erase(open);
    }
    ++version_;
  }

  // Appends the pushes that were never applied, because they were dropped or the run ended first.
  void finish() {
    const auto applied = static_cast<std::ptrdiff_t>(pushes_->size());
    for (const auto& [push, record] : open_) {
      if (record.end > 0) pushes_->push_back(record);
    }
    std::sort(pushes_->begin() + applied, pushes_->end(),
              [](const PushRecord& a, const PushRecord& b) { return a.end < b.end; });
  }

 private:
  std::vector<PushRecord>* pushes_;
  std::map<PushId, PushRecord> open_;  // Pushes that are not applied yet.
  Version version_ = 0;
};

// Evaluates as usual, and copies the evaluated weights to `weights`.
class RecordedEvaluation final : public core::Evaluation {
 public:
  RecordedEvaluation(std::unique_ptr<core::Evaluation> inner, std::vector<float>* weights)
      : inner_(std::move(inner)), weights_(weights) {}

  std::uint64_t parameter_count() const override { return inner_->parameter_count(); }
  Result<core::EvaluationResult> evaluate(std::span<const float> parameters) override {
    weights_->assign(parameters.begin(), parameters.end());
    return inner_->evaluate(parameters);
  }

 private:
  std::unique_ptr<core::Evaluation> inner_;
  std::vector<float>* weights_;
};

// Returns the stream positions that each worker trained per second while there was work for all. So
// the wait for the last slow step does not count. A worker's time ends with its last push, unless
// it was then silent for longer than a usual push takes. `cut` is the time at which the run was
// stopped. Workers in lockstep have one rate together.
std::vector<double> throughputs(const core::RunStats& stats, std::optional<double> cut) {
  const bool ran_out = stats.supplied_until < stats.last_applied;
  const double end = cut && !ran_out ? *cut : to_seconds(stats.supplied_until - stats.started);
  if (stats.lockstep) return {end > 0 ? static_cast<double>(stats.samples.applied) / end : 0};
  std::vector<double> rates;
  for (const core::WorkerStats& worker : stats.workers) {
    double& rate = rates.emplace_back();
    const auto& [pushes, samples, until] = worker.supplied;
    const double span = to_seconds(until - stats.started);
    if (pushes == 0 || span <= 0) continue;
    rate = static_cast<double>(samples) / std::max(span, end - span / static_cast<double>(pushes));
  }
  return rates;
}

// A job is one run of the experiment.
class Job {
 public:
  Job(const Experiment& experiment, const Machine& machine, std::size_t candidate,
      std::uint64_t seed)
      : experiment_(experiment), machine_(machine), candidate_(candidate), seed_(seed) {}

  // Either pointer may be null.
  Result<Outcome> run(monitoring::Json* history, std::vector<PushRecord>* pushes) {
    Sources sources;
    if (experiment_.training) {
      auto made = experiment_.training->make(seed_);
      if (!made) return fail(made.error());
      sources = std::move(*made);
      if (experiment_.training->make_validation) {
        sources.evaluation = std::make_unique<RecordedEvaluation>(std::move(sources.evaluation),
                                                                  &weights_to_validate_);
      }
      if (is_coded()) {
        const auto workers = static_cast<std::uint32_t>(experiment_.cluster.workers.size());
        const auto plan =
            parameter_server::coded::library().plan({candidate().policy, workers, seed_});
        if (!plan) return fail(plan.error());
        if (auto ok = (*plan)->check(sources.gradients->tensors()); !ok) return fail(ok.error());
      }
    }
    const sim::Scenario scenario = scenario_with(sources);
    std::optional<Recorder> observer;
    if (pushes != nullptr) observer.emplace(pushes);
    Sha256 hash;
    sim::SimOptions options = options_with(sources, observer ? &*observer : nullptr, hash);
    SimObserver frames({.policy = candidate().policy,
                        .batch_size = scenario.run.batch_size,
                        .seconds = experiment_.seconds,
                        .is_trained = experiment_.training.has_value(),
                        .is_compared = experiment_.candidates.size() > 1});
    if (history != nullptr) options.tap = std::bind_front(&SimObserver::see, &frames);

    const double began = machine_.processor_seconds();
    const Result<sim::SimResult> ran = simulate(scenario, options);
    if (!ran) return fail(ran.error());
    const sim::SimResult& result = *ran;
    const double took = machine_.processor_seconds() - began;
    if (auto failed = failure_of(result); !failed) return fail(failed.error());
    if (observer) observer->finish();
    if (history != nullptr) *history = frames.finish(result.ended, result.stats);
    Outcome outcome = outcome_of(result, scenario.run);
    outcome.compute_seconds = took;
    if (is_first() && !runs_lockstep()) outcome.decisions_sha256 = hash.hex();
    if (auto ok = validate(outcome); !ok) return fail(ok.error());
    return outcome;
  }

  double told() const { return told_; }

 private:
  const Candidate& candidate() const { return experiment_.candidates[candidate_]; }
  bool is_first() const { return seed_ == experiment_.first_seed; }
  bool runs_lockstep() const { return !candidate().make && is_lockstep(candidate().policy); }
  bool is_coded() const { return !candidate().make && is_code(candidate().policy); }

  Result<sim::SimResult> simulate(const sim::Scenario& scenario,
                                  const sim::SimOptions& options) const {
    if (!runs_lockstep()) return sim::simulate(scenario, options);
    if (experiment_.decisions) {
      return invalid("lockstep has no policy, so it makes no decisions",
                     "leave out --decisions or lockstep");
    }
    return run_lockstep(scenario, *parse_lockstep(scenario.policy), options);
  }

  sim::Scenario scenario_with(const Sources& sources) {
    sim::Scenario scenario;
    scenario.seed = seed_;
    scenario.policy = is_coded() ? "bsp" : with_colon(candidate().policy);
    if (experiment_.seconds) scenario.stop_at = from_seconds(*experiment_.seconds);
    if (experiment_.training) scenario.run = experiment_.training->run;
    known_until_ = put(experiment_.cluster, scenario);
    parameter_server::CoordinatorOptions& run = scenario.run;
    std::uint32_t components = 1;
    if (experiment_.training) {
      run.evaluation.enabled = sources.evaluation != nullptr;
      scenario.parameter_count = sources.gradients->parameter_count();
      scenario.dataset_size = experiment_.training->dataset_size;
    } else {
      run.samples = kUnbounded;
      run.batch_size = runs_lockstep() ? kPartsOfWorker * run.workers : 1;
      run.timeouts.start = kStartTimeout;
      scenario.dataset_size = kDataset;
    }
    run.seed = seed_;
    run.takes_over = !scenario.policy.ends_with(kNoTakeover);
    if (!runs_lockstep()) scenario.policy = without_takeover_option(scenario.policy);
    run.code.clear();  // The candidate replaces the configuration's code and policy.
    if (is_coded()) {
      run.code = candidate().policy;
      const auto code = coding::make_run_code(run.code, run.workers, run.seed);
      if (code) components = code->linear->shape().components;
    }
    if (!experiment_.training) scenario.parameter_count = std::uint64_t{run.servers} * components;
    if (!experiment_.training || experiment_.training->is_example) {
      scenario.payload_scale = static_cast<double>(experiment_.cluster.parameters) /
                               static_cast<double>(scenario.parameter_count);
    }
    if (experiment_.steps) run.samples = *experiment_.steps * run.workers * run.batch_size;
    scenario.evaluation = Duration{1};
    scenario.limit = kLimit + scenario.stop_at.value_or(Time{});
    return scenario;
  }

  sim::SimOptions options_with(const Sources& sources, sim::Observer* observer, Sha256& hash) {
    sim::SimOptions options{.source = sources.gradients.get(),
                            .evaluation = sources.evaluation.get(),
                            .policy = candidate().make,
                            .observer = observer};
    if (experiment_.progress) {
      options.progress = [this](double share) {
        experiment_.progress(share - std::exchange(told_, share));
      };
    }
    if (is_first()) {
      options.decisions = [this, &hash](std::string_view line) {
        hash.update(line);
        hash.update("\n");
        if (experiment_.decisions) experiment_.decisions(candidate_, line);
      };
    }
    return options;
  }

  Status validate(Outcome& outcome) const {
    if (weights_to_validate_.empty()) return {};
    const auto sources = experiment_.training->make_validation(seed_);
    if (!sources) return fail(sources.error());
    const auto result = sources->evaluation->evaluate(weights_to_validate_);
    if (!result) return fail(result.error());
    outcome.validation_accuracy = result->accuracy;
    return {};
  }

  Status failure_of(const sim::SimResult& result) const {
    const std::string where =
        cat(experiment_.cluster.name, ", ", candidate().policy, ", seed ", seed_);
    if (!result.error.empty()) {
      return fail(Code::Unavailable, result.error, "a live run would end like this too", where);
    }
    if (!result.endless.empty()) {
      return fail(Code::DeadlineExceeded, result.endless,
                  "--seconds T ends the run there, and shows what was done", where);
    }
    if (!result.failure.empty()) return fail(Code::Corruption, result.failure, {}, where);
    if (result.ended > known_until_) {
      return invalid(
          cat("the run is longer than the ", fixed(to_seconds(known_until_), 0),
              " s for which preemptions were drawn"),
          experiment_.seconds ? "give fewer --seconds" : "give its length with --seconds", where);
    }
    if (result.exit_code <= 0) return {};
    std::string who;
    for (const core::Failure& failure : result.stats.failures) {
      if (who.size() > kLongestList) {
        who += ", ...";
        break;
      }
      who += cat(who.empty() ? "; out: " : ", ", to_string(failure.node), " at ",
                 fixed(to_seconds(failure.at), 1), " s");
      if (failure.node.role == Role::Worker) who += cat(" (step ", failure.at_step, ")");
    }
    const bool worker_missing =
        result.stats.failures.empty() || result.stats.failures.back().node.role == Role::Worker;
    const bool never_began = result.stats.pushes.applied == 0 && result.stats.failures.empty();
    return fail(
        Code::Unavailable,
        cat("the run ends after ", fixed(to_seconds(result.ended), 1),
            " s of virtual time: ", result.why, who),
        worker_missing && !never_began
            ? "a worker must be there at every time: see leaves, dies, presence and preempted of "
              "the cluster"
            : "the transfers take too long: see latency, bandwidth, parameters and service_time of "
              "the cluster",
        where);
  }

  Outcome outcome_of(const sim::SimResult& result,
                     const parameter_server::CoordinatorOptions& run) const {
    const core::RunStats& stats = result.stats;
    Outcome outcome{.seed = seed_,
                    .seconds = to_seconds(stats.last_applied - stats.started),
                    .pushes = stats.pushes.applied,
                    .staleness = stats.pushes.staleness,
                    .clock_gap_max = stats.pushes.clock_gap_max,
                    .barriers = stats.pushes.barriers,
                    .pushed_bytes = stats.bytes.pushed,
                    .pulled_bytes = stats.bytes.pulled,
                    .server_queue_seconds = result.server_queue_seconds,
                    .failures = stats.failures.size(),
                    .events = result.events,
                    .local_steps = stats.local_steps,
                    .local_steps_reason = stats.lockstep ? stats.lockstep->reason : "",
                    .param_sha256 = stats.model.sha256,
                    .evaluations = stats.evaluations};
    const auto cut = result.exit_code == -1 ? experiment_.seconds : std::nullopt;
    outcome.seconds = cut.value_or(outcome.seconds);
    const std::vector<double> rates = throughputs(stats, cut);
    for (const double rate : rates)
      outcome.batches_per_second += rate / static_cast<double>(run.batch_size);
    if (experiment_.training)
      outcome.samples_per_second = std::accumulate(rates.begin(), rates.end(), 0.0);
    for (const core::WorkerStats& worker : stats.workers) {
      outcome.steps.push_back(worker.steps);
      outcome.wait_share.push_back(outcome.seconds > 0 ? to_seconds(worker.waited) / outcome.seconds
                                                       : 0);
      outcome.wait_share_mean +=
          outcome.wait_share.back() / static_cast<double>(stats.workers.size());
    }
    for (const double busy : result.server_busy_share) {
      outcome.server_busy_share = std::max(outcome.server_busy_share, busy);
    }
    if (stats.target_reached) outcome.seconds_to_target = to_seconds(*stats.target_reached);
    if (!stats.evaluations.empty()) outcome.test_accuracy = stats.evaluations.back().accuracy;
    return outcome;
  }

  const Experiment& experiment_;
  const Machine& machine_;
  std::size_t candidate_;
  std::uint64_t seed_;
  std::vector<float> weights_to_validate_;
  Time known_until_{};  // Time up to which preemptions are drawn.
  double told_ = 0;     // Share of the run that has been reported.
};

}  // namespace

bool is_code(std::string_view spelling) {
  if (coding::is_low_rank(spelling)) return true;
  const std::string_view name = trim(spelling.substr(0, spelling.find(':')));
  return std::ranges::find(coding::codes(), name, &coding::CodeEntry::name) !=
         coding::codes().end();
}

bool is_lockstep(std::string_view spelling) {
  return trim(spelling.substr(0, spelling.find_first_of(":,"))) == kLockstep;
}

Result<std::vector<std::string>> split_candidates(std::string_view list) {
  std::vector<std::string> codes = {std::string(kLockstep)};
  for (const coding::CodeEntry& entry : coding::codes()) {
    codes.push_back(entry.name);
    const std::string around = cat(coding::low_rank_code().name, "(", entry.name);
    codes.insert(codes.end(), {around, around + ")"});  // A code may have options or none.
  }
  codes.push_back(coding::low_rank_code().name);
  return sync::split_policies(list, codes);
}

Result<std::string> spelling_of(const Candidate& candidate, std::uint32_t workers) {
  if (candidate.make) return candidate.policy;
  if (is_code(candidate.policy)) {
    const auto code = coding::make_run_code(candidate.policy, workers, 1);
    if (!code) return fail(code.error());
    return code->spec();
  }
  if (is_lockstep(candidate.policy)) {
    return parse_lockstep(candidate.policy).map(&LockstepOptions::spec);
  }
  if (const std::size_t at = candidate.policy.find("merge="); at != std::string::npos) {
    return invalid(cat("'", candidate.policy, "': a policy makes no merges"),
                   cat("write ", kLockstep, ":", candidate.policy.substr(at)));
  }
  const auto policy = sync::make_policy(without_takeover_option(with_colon(candidate.policy)));
  if (!policy) return fail(policy.error());
  const std::string spec = (*policy)->spec();
  if (auto ok = sync::check_workers(spec, workers); !ok) return fail(ok.error());
  const bool waits = (*policy)->allows_takeovers() && candidate.policy.ends_with(kNoTakeover);
  return waits ? cat(spec, ",", kNoTakeover) : spec;
}

Result<std::vector<std::string>> spellings_of(const std::vector<Candidate>& candidates,
                                              std::uint32_t workers) {
  std::vector<std::string> spellings;
  for (const Candidate& candidate : candidates) {
    auto spelling = spelling_of(candidate, workers);
    if (!spelling) return fail(spelling.error());
    if (std::ranges::find(spellings, *spelling) != spellings.end()) {
      return invalid(cat(*spelling, " is there twice"),
                     candidate.make ? "give your policy another spec" : "leave one of them out");
    }
    spellings.push_back(std::move(*spelling));
  }
  return spellings;
}

Result<Comparison> compare(const Experiment& experiment, const Machine& machine) {
  Comparison comparison{.cluster = experiment.cluster.name,
                        .workers = static_cast<std::uint32_t>(experiment.cluster.workers.size()),
                        .servers = experiment.cluster.servers,
                        .first_seed = experiment.first_seed,
                        .seeds = experiment.seeds,
                        .trained = experiment.training.has_value(),
                        .policies = std::vector<PolicyOutcome>(experiment.candidates.size())};
  if (experiment.training)
    comparison.target_accuracy = experiment.training->run.evaluation.target_accuracy;
  auto spellings = spellings_of(experiment.candidates, comparison.workers);
  if (!spellings) return fail(spellings.error());
  for (std::size_t c = 0; c < spellings->size(); ++c) {
    std::string& spelling = (*spellings)[c];
    if (coding::is_low_rank(spelling) && !experiment.training) {
      return invalid(cat("'", spelling, "' has no layers to sketch where nothing is trained"),
                     "give a configuration with --train, or compare the code in its parentheses");
    }
    comparison.policies[c].policy = std::move(spelling);
    comparison.policies[c].outcomes.resize(experiment.seeds);
  }

  const std::size_t runs = experiment.candidates.size() * experiment.seeds;
  std::vector<std::optional<Error>> errors(runs);
  const auto run = [&](std::size_t i) {
    const std::size_t c = i / experiment.seeds;
    const std::size_t s = i % experiment.seeds;
    PolicyOutcome& policy = comparison.policies[c];
    auto* const history = experiment.history && s == 0 ? &policy.history : nullptr;
    auto* const pushes = experiment.pushes && s == 0 ? &policy.pushes : nullptr;
    Job job(experiment, machine, c, experiment.first_seed + s);
    auto outcome = job.run(history, pushes);
    if (outcome) {
      policy.outcomes[s] = std::move(*outcome);
    } else {
      errors[i] = outcome.error();
    }
    if (experiment.progress) experiment.progress(1 - job.told());
  };
  std::vector<std::size_t> built_in;
  std::vector<std::size_t> own;  // A policy in Python needs the calling thread.
  for (std::size_t i = 0; i < runs; ++i) {
    (experiment.candidates[i / experiment.seeds].make ? own : built_in).push_back(i);
  }
  machine.run_all(built_in.size(), [&](std::size_t i) { run(built_in[i]); });
  std::ranges::for_each(own, run);
  std::vector<PolicyOutcome> all = std::exchange(comparison.policies, {});
  for (std::size_t c = 0; c < all.size(); ++c) {
    const auto first = errors.begin() + static_cast<std::ptrdiff_t>(c * experiment.seeds);
    const auto last = first + static_cast<std::ptrdiff_t>(experiment.seeds);
    const auto error = std::find_if(first, last, [](const auto& each) { return each.has_value(); });
    if (error == last) {
      comparison.policies.push_back(std::move(all[c]));
    } else {
      comparison.failed.push_back({c, std::move(all[c].policy), std::move(**error)});
    }
  }
  return comparison;
}

}  // namespace paceline::experiments
