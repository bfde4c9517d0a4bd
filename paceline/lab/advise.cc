#include "paceline/lab/advise.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <map>
#include <set>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/lab/compare_json.h"

namespace paceline::lab {
namespace {

constexpr double kBelowBsp = 0.01;
constexpr double kTie = 1.01;    // Closer times count as equal.
constexpr double kAlike = 1.02;  // Nobody minds a loss of this size.
constexpr double kNearlyAlike = 1.05;
constexpr double kBetweenSeeds = 1.15;  // Seeds differ this much by chance.
// bsp may take this many times as long as the fastest policy and still win. It learns as one
// process does, and its results are reproducible bit for bit.
constexpr double kWorthOfBsp = kNearlyAlike;
constexpr double kSlowTransfer =
    0.1;                            // Above this share of a step, saving transfers is worth a try.
constexpr double kHopeless = 1.5;   // The first seed's limit is this many times the best time.
constexpr std::size_t kFewest = 3;  // An interval needs this many seeds.
// We look again after every few seeds, and stop when the answer is clear. So chance has several
// tries to fool us, and the interval must be wider (Pocock 1977, for five looks).
constexpr double kForManyLooks = 1.23;

const std::string kBsp = "bsp";

double infinity() { return std::numeric_limits<double>::infinity(); }

// Half the width of a 95 % interval is this factor times the standard error.
double students_t(std::size_t values) {
  constexpr double kQuantiles[] = {12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365,
                                   2.306,  2.262, 2.228, 2.201, 2.179, 2.160, 2.145,
                                   2.131,  2.120, 2.110, 2.101, 2.093};
  return kQuantiles[std::min(values - 2, std::size(kQuantiles) - 1)];
}

struct Ratio {
  double mean = 0;
  double low = 0;
  double high = infinity();
};

std::optional<double> final_accuracy(const PolicyOutcome& policy) {
  const Spread spread = spread_of(policy, [](const Outcome& o) { return o.test_accuracy; });
  return spread.count > 0 ? std::optional(spread.mean) : std::nullopt;
}

// A race tracks the candidates, their seeds and their times.
class Race {
 public:
  Race(const Experiment& experiment, const Machine& machine)
      : experiment_(experiment), machine_(machine) {}

  // Runs `seeds` more seeds. A candidate that fails drops out.
  void run(std::uint64_t seeds, std::vector<FailedPolicy>& failed) {
    experiment_.seeds = seeds;
    Comparison comparison = *compare(experiment_, machine_);  // The spellings have been checked.
    experiment_.first_seed += seeds;
    experiment_.history = false;  // A report shows only the first seed.
    for (FailedPolicy& each : comparison.failed) {
      drop(each.policy);
      outcomes_.erase(each.policy);
      failed.push_back(std::move(each));
    }
    for (PolicyOutcome& policy : comparison.policies) {
      const auto [known, is_new] = outcomes_.try_emplace(policy.policy, policy);
      if (!is_new) std::ranges::move(policy.outcomes, std::back_inserter(known->second.outcomes));
    }
  }

  void set_target(double target) {
    for (auto& [name, policy] : outcomes_) {
      for (Outcome& outcome : policy.outcomes) {
        const auto first = std::ranges::find_if(
            outcome.evaluations, [&](const auto& each) { return each.accuracy >= target; });
        outcome.seconds_to_target.reset();
        if (first != outcome.evaluations.end()) outcome.seconds_to_target = to_seconds(first->at);
      }
    }
  }

  // Returns the time of `other` divided by the time of `one`, on the seeds that both have run.
  Ratio ratio(const std::string& other, const std::string& one) const {
    const std::vector<Outcome>& a = outcomes_.at(other).outcomes;
    const std::vector<Outcome>& b = outcomes_.at(one).outcomes;
    const std::size_t seeds = std::min(a.size(), b.size());
    double sum = 0;
    double squares = 0;
    for (std::size_t s = 0; s < seeds; ++s) {
      const double each = std::log(score(a[s], s) / score(b[s], s));
      sum += each;
      squares += each * each;
    }
    const auto n = static_cast<double>(seeds);
    const double mean = sum / n;
    if (seeds < 2) return {.mean = std::exp(mean)};
    const double variance = std::max(0.0, squares - n * mean * mean) / (n - 1);
    const double width = students_t(seeds) * std::sqrt(variance / n);
    return {std::exp(mean), std::exp(mean - width), std::exp(mean + width)};
  }

  // Returns the candidates that are still in the race. The list is empty only if all have failed.
  std::vector<std::string> alive() const {
    std::vector<std::string> names;
    for (const Candidate& each : experiment_.candidates) names.push_back(each.policy);
    return names;
  }

  void drop(const std::string& policy) {
    std::erase_if(experiment_.candidates, [&](const auto& each) { return each.policy == policy; });
  }

  // Among the candidates that are surely as fast as the fastest, returns the one with the least
  // staleness, because it learns most like one process. A tie goes to the one that was named first.
  // bsp wins if it is nearly as fast. If no candidate reaches the target, the most accurate wins.
  std::string leader() const {
    std::vector<std::string> names = alive();
    const auto reaches = [&](const std::string& name) {
      return std::ranges::any_of(outcomes_.at(name).outcomes,
                                 [](const Outcome& o) { return o.seconds_to_target.has_value(); });
    };
    if (std::ranges::none_of(names, reaches)) {
      return *std::ranges::max_element(
          names, {}, [&](const auto& name) { return final_accuracy(outcomes_.at(name)); });
    }
    std::erase_if(names, [&](const std::string& name) { return !reaches(name); });
    const std::string* fastest = &names.front();
    for (const std::string& name : names) {
      if (ratio(name, *fastest).mean < 1) fastest = &name;
    }
    const bool has_bsp = std::ranges::find(names, kBsp) != names.end();
    if (has_bsp) {
      const Ratio its = ratio(kBsp, *fastest);
      const bool may_be_chance = outcomes_.at(kBsp).outcomes.size() < kFewest || its.low <= 1;
      if (its.mean <= (may_be_chance ? kBetweenSeeds : kWorthOfBsp)) return kBsp;
    }
    const std::string* best = nullptr;
    for (const std::string& name : names) {
      const Ratio its = ratio(name, *fastest);
      const bool has_seeds = outcomes_.at(name).outcomes.size() >= kFewest;
      if (its.mean > kTie || (has_seeds && its.high > kAlike)) continue;
      if (best == nullptr || staleness(name) < staleness(*best)) best = &name;
    }
    return *best;
  }

  // Candidates that are clearly slower drop out. bsp stays, because the gain is measured against
  // it.
  void drop_the_slow(const std::string& leader) {
    for (const std::string& name : alive()) {
      if (name == leader || name == kBsp) continue;
      const Ratio its = ratio(name, leader);
      const bool has_seeds = outcomes_.at(name).outcomes.size() >= kFewest;
      if (has_seeds ? its.low > 1 && its.mean > kAlike : its.mean > kHopeless) drop(name);
    }
  }

  // Returns how much faster another candidate may be, at the far end of its interval.
  double risk(const std::string& leader) const {
    double most = 1;
    for (const std::string& name : alive()) {
      const Ratio its = ratio(name, leader);
      const double low = its.mean * std::pow(its.low / its.mean, kForManyLooks);
      if (name != leader) most = std::max(most, low > 0 ? 1 / low : infinity());
    }
    return most;
  }

  // Returns whether more seeds would change nothing. The leader may be a little slower than the
  // fastest candidate on purpose, so we measure the risk from the fastest.
  bool is_clear(const std::string& leader) const {
    return outcomes_.at(leader).outcomes.size() >= kFewest &&
           risk(leader) <= slack(leader) * kAlike;
  }

  // Returns how much faster than the leader the fastest candidate is, on average.
  double slack(const std::string& leader) const {
    double most = 1;
    for (const std::string& name : alive()) most = std::max(most, 1 / ratio(name, leader).mean);
    return most;
  }

  std::uint64_t staleness(const std::string& policy) const {
    const Spread spread = spread_of(outcomes_.at(policy), [](const Outcome& o) {
      return static_cast<double>(core::quantile(o.staleness, 0.95));
    });
    return static_cast<std::uint64_t>(std::llround(spread.mean));
  }

  std::map<std::string, PolicyOutcome>& outcomes() { return outcomes_; }

 private:
  double score(const Outcome& outcome, std::size_t seed) const {
    if (outcome.seconds_to_target) return std::max(*outcome.seconds_to_target, 1e-9);
    double longest = 1e-9;
    for (const auto& [name, policy] : outcomes_) {
      if (seed < policy.outcomes.size()) {
        longest = std::max(longest, policy.outcomes[seed].seconds);
      }
    }
    return 2 * longest;
  }

  Experiment experiment_;  // It has the remaining candidates and the next seed.
  const Machine& machine_;
  std::map<std::string, PolicyOutcome> outcomes_;  // It keeps the candidates that dropped out too.
};

// The default target is one point below the final accuracy of bsp, or else of the best candidate.
double reachable(const std::map<std::string, PolicyOutcome>& outcomes) {
  double best = 0;
  for (const auto& [name, policy] : outcomes) {
    best = std::max(best, final_accuracy(policy).value_or(0));
  }
  const auto bsp = outcomes.find(kBsp);
  return (bsp != outcomes.end() ? final_accuracy(bsp->second).value_or(best) : best) - kBelowBsp;
}

Ranked rank(Race& race, const std::string& name, const std::string& leader) {
  const PolicyOutcome& policy = race.outcomes().at(name);
  const Spread seconds = spread_of(policy, [](const Outcome& o) { return o.seconds_to_target; });
  const auto mean = [&](const auto& figure) { return spread_of(policy, figure).mean; };
  const Ratio its = race.ratio(name, leader);
  return {.policy = name,
          .seeds = policy.outcomes.size(),
          .reached = seconds.count,
          .seconds = seconds.mean,
          .relative = its.mean,
          .relative_low = its.low,
          .relative_high = its.high,
          .test_accuracy = final_accuracy(policy),
          .samples_per_second = mean([](const Outcome& o) { return o.samples_per_second; }),
          .wait_share = mean([](const Outcome& o) { return o.wait_share_mean; }),
          .staleness_p95 = race.staleness(name),
          .local_steps = mean([](const Outcome& o) { return static_cast<double>(o.local_steps); })};
}

// ---- words ----

std::string percent(double share) { return cat(fixed(100 * share, 0), " %"); }

std::string times_text(const Ranked& other) {
  const std::string times =
      cat(other.policy, " takes ", fixed(other.relative, 2), " times as long");
  if (other.seeds < kFewest) return times;
  return cat(times, " (", fixed(other.relative_low, 2), " to ", fixed(other.relative_high, 2), ")");
}

std::string gain_text(const Advice& advice, const Ranked* other, const Training& training) {
  const Ranked& best = advice.ranking.front();
  std::vector<std::string> with;
  if (best.policy.ends_with("=auto"))
    with.push_back(cat(fixed(best.local_steps, 0), " local steps"));
  if (has_half_rate(best.policy, training)) with.emplace_back("half the learning rate");
  const std::string first =
      cat("It reaches an accuracy of ", fixed(advice.target, 3), " in ", fixed(best.seconds, 1),
          " virtual seconds", with.empty() ? "" : cat(" (with ", join(with, " and "), ")"));
  if (other == nullptr) return cat(first, ".");
  if (other->reached == 0) return cat(first, "; ", other->policy, " does not reach it.");
  const bool is_older = other->relative < 1 && other->staleness_p95 > best.staleness_p95;
  return cat(first, "; ", times_text(*other), is_older ? ", with older gradients." : ".");
}

// The time to the target is the samples that a policy needs, divided by its samples per second. The
// text names the cause that explains most of the difference.
std::string reason_text(const Ranked& best, const Ranked* other) {
  const std::string waits =
      cat("With ", best.policy, " the workers wait ", percent(best.wait_share), " of the time");
  if (is_split(best.policy)) {
    return cat(
        "It makes as many steps as one machine, and each worker computes a part of each batch. "
        "This assumes that a part takes its share of the time, apart from `fixed` in the cluster.");
  }
  if (other == nullptr) return cat(waits, ".");
  const double speed = best.samples_per_second / std::max(other->samples_per_second, 1e-9);
  const double learning = other->relative / speed;
  const bool may_be_chance =
      other->relative <= kTie ||
      (other->seeds >= kFewest ? other->relative_low <= 1 : other->relative <= kBetweenSeeds);
  if (speed > kAlike && (speed >= learning || may_be_chance || other->reached == 0)) {
    // Waiting for others explains a part of a difference in speed. The rest is the network.
    const double waited = (1 - best.wait_share) / std::max(1 - other->wait_share, 1e-9);
    if (speed <= waited * waited) {
      return cat(waits, ", with ", other->policy, " ", percent(other->wait_share), ".");
    }
    return cat("It trains ", fixed(best.samples_per_second, 1), " samples a second, ",
               other->policy, " ", fixed(other->samples_per_second, 1), ".");
  }
  if (best.staleness_p95 == 0 && other->staleness_p95 > 0) {
    return cat("Its gradients are fresh, and it loses little by waiting: ",
               percent(best.wait_share), " of the time.");
  }
  if (best.policy == kBsp && other->relative * kTie < 1) return "It learns as one process does.";
  if (may_be_chance) return cat("These seeds show no difference to ", other->policy, ".");
  return cat("It learns more from the same samples than ", other->policy, ".");
}

// Returns whether the example is too small for the network to matter: at least half of the workers
// have pushed fewer than three times.
bool is_too_short(const PolicyOutcome& best) {
  const Outcome& first = best.outcomes.front();
  const double share = first.seconds_to_target.value_or(first.seconds) / first.seconds /
                       static_cast<double>(std::max<std::uint64_t>(first.local_steps, 1));
  const auto few = std::ranges::count_if(
      first.steps, [&](std::uint64_t each) { return share * static_cast<double>(each) < 3; });
  return 2 * few >= std::ssize(first.steps);
}

void judge(Advice& advice, const Race& race, const Training& training) {
  const Ranked& best = advice.ranking.front();
  if (best.reached == 0) {
    advice.gain = cat("Nothing reaches ", fixed(advice.target, 3), " within the budget.");
    advice.why =
        cat(best.policy, " comes nearest, with ", fixed(best.test_accuracy.value_or(0), 3), ".");
    advice.how_sure = "Give more samples, another learning rate or a lower target.";
    return;
  }
  const auto bsp = std::ranges::find(advice.ranking, kBsp, &Ranked::policy);
  const bool bsp_is_other = bsp != advice.ranking.end() && bsp != advice.ranking.begin();
  const Ranked* const other = bsp_is_other                ? &*bsp
                              : advice.ranking.size() > 1 ? &advice.ranking[1]
                                                          : nullptr;
  advice.gain = gain_text(advice, other, training);
  advice.why = reason_text(best, other);
  const bool has_seeds = best.seeds >= kFewest;
  const double risk = race.risk(best.policy);
  // The margin that bsp gets on purpose is no uncertainty, because more seeds would not reduce it.
  const double accepted = best.policy == kBsp ? std::min(race.slack(kBsp), kWorthOfBsp) : 1;
  const double doubt = has_seeds && other != nullptr ? risk / accepted : infinity();
  advice.certainty = doubt <= kAlike         ? Certainty::Sure
                     : doubt <= kNearlyAlike ? Certainty::Likely
                                             : Certainty::Open;
  const std::string seeds = cat(best.seeds, best.seeds == 1 ? " seed" : " seeds");
  if (other == nullptr) {
    advice.how_sure = "There is nothing to compare it with.";
  } else if (!has_seeds) {
    advice.how_sure = cat("Not sure: ", seeds, " can mislead. Allow more seeds, or more time.");
  } else {
    constexpr std::string_view kWords[] = {"Sure", "Likely", "Not sure"};
    advice.how_sure =
        cat(kWords[static_cast<std::size_t>(advice.certainty)], ": after ", seeds,
            ", another one is at most ", fixed(100 * (risk - 1), 1), " % faster (95 % interval).",
            accepted > kTie ? " We accept up to 5 % for bsp." : "");
  }
}

bool is_slow(const LinkSpec& link) { return link.bandwidth || link.upload || link.latency > 0; }

bool has_several_machines(const ClusterSpec& cluster) {
  return is_slow(cluster.network) || std::ranges::any_of(cluster.workers, [](const auto& each) {
           return each.link && is_slow(*each.link);
         });
}

// Returns whether transfers take more than kSlowTransfer of some worker's step. It considers both
// the worker's own gradient and model, and the time that the servers need for all workers.
bool has_slow_transfers(const ClusterSpec& cluster) {
  const auto bytes = static_cast<double>(cluster.parameters * sizeof(float));
  const LinkSpec& first = cluster.workers.front().link.value_or(cluster.network);
  const LinkSpec& served = cluster.servers_at_first ? first : cluster.network;
  const double servers = cluster.servers_at_first ? 1 : cluster.servers;
  const double one =
      bytes / servers / served.upload.value_or(served.bandwidth.value_or(infinity()));
  const double all = (one + cluster.service_time) * static_cast<double>(cluster.workers.size());
  return std::ranges::any_of(cluster.workers, [&](const WorkerSpec& worker) {
    const LinkSpec& link = worker.link ? *worker.link : cluster.network;
    const double down = link.bandwidth.value_or(infinity());
    const double up = link.upload.value_or(down);
    const double transfer = std::max(all, 4 * link.latency + bytes / down + bytes / up);
    return transfer > kSlowTransfer * to_seconds(sim::mean_of(worker.speed.step));
  });
}

}  // namespace

std::vector<std::string> usual_candidates(const ClusterSpec& cluster) {
  const std::size_t workers = cluster.workers.size();
  std::vector<std::string> usual = {
      "bsp",       "asp",           "ssp:3",          "ssp:15",
      "dssp:3-15", "elastic_bsp:4", "elastic_bsp:15", "elastic_bsp:60"};
  if (workers > 1) usual.emplace_back(kSplit);
  if (has_slow_transfers(cluster)) {
    if (workers > 1) usual.push_back(cat(kSplit, ":local_steps=8"));
    for (const int steps : {4, 16, 64}) {
      usual.push_back(cat("elastic_bsp:15,local_steps=", steps));
    }
    usual.emplace_back("elastic_bsp:15,local_steps=auto");
    usual.emplace_back("bsp:local_steps=16");
  }
  if (workers < 3) return usual;  // With two workers, ignoring one leaves the other alone.
  usual.emplace_back("backup:1");
  usual.push_back(cat("k_sync:", workers - 1));
  if (!has_several_machines(cluster)) {  // `paceline run` has no codes.
    usual.emplace_back("grouped:s=1");
    usual.emplace_back("ye_abbe:s=1,d=3");
  }
  std::erase_if(usual, [&](const std::string& spec) {
    return !spelling_of({.policy = spec}, static_cast<std::uint32_t>(workers));
  });
  return usual;
}

Result<Advice> advise(const Experiment& experiment, const Machine& machine,
                      const std::function<bool()>& is_time_up) {
  Experiment trial = experiment;
  trial.candidates.clear();
  std::set<std::string> known;  // Two spellings of one policy would run it twice.
  for (const Candidate& candidate : experiment.candidates) {
    auto spelling =
        spelling_of(candidate, static_cast<std::uint32_t>(trial.cluster.workers.size()));
    if (!spelling) {
      spelling.error().where = "--compare";
      return fail(spelling.error());
    }
    if (known.insert(*spelling).second) {
      trial.candidates.push_back({*spelling, candidate.make});
    } else if (candidate.make) {
      return fail(Code::InvalidArgument, cat("two policies are called ", *spelling),
                  "give each a name of its own: its spec");
    }
  }
  if (trial.candidates.empty()) {
    return fail(Code::InvalidArgument, "there is no policy to compare", "name one: bsp");
  }
  Advice advice{.cluster = experiment.cluster.name,
                .has_several_machines = has_several_machines(experiment.cluster)};
  Race race(trial, machine);
  race.run(1, advice.failed);
  if (race.alive().empty()) return fail(advice.failed.front().error);
  if (std::ranges::none_of(race.outcomes(),
                           [](const auto& each) { return was_measured(each.second); })) {
    return fail(Code::InvalidArgument,
                cat("no accuracy was ever measured: the first is after ",
                    experiment.training->run.evaluation.every_samples, " samples"),
                "give more --steps, --seconds or train.samples, or lower train.eval_every_samples",
                experiment.cluster.name);
  }
  const std::optional<double> target = experiment.training->run.evaluation.target_accuracy;
  advice.target_is_ours = !target;
  advice.target = target ? *target : reachable(race.outcomes());
  race.set_target(advice.target);

  std::string leader = race.leader();
  for (std::uint64_t seeds = 1; seeds < experiment.seeds && !is_time_up();) {
    race.drop_the_slow(leader);
    if (race.is_clear(leader)) break;
    const std::uint64_t more =
        std::min(std::max<std::uint64_t>(seeds / 2, 2), experiment.seeds - seeds);
    race.run(more, advice.failed);
    if (race.alive().empty()) return fail(advice.failed.front().error);
    race.set_target(advice.target);
    leader = race.leader();
    seeds += more;
  }

  for (const auto& [name, policy] : race.outcomes()) {
    advice.ranking.push_back(rank(race, name, leader));
    advice.runs += policy.outcomes.size();
    for (const Outcome& outcome : policy.outcomes) {
      advice.compute_seconds += outcome.compute_seconds;
    }
  }
  std::ranges::stable_sort(advice.ranking, [&](const Ranked& a, const Ranked& b) {
    if ((a.policy == leader) != (b.policy == leader)) return a.policy == leader;
    if (a.relative != b.relative) return a.relative < b.relative;
    return a.test_accuracy > b.test_accuracy;
  });
  judge(advice, race, *experiment.training);
  if (experiment.training->is_example && advice.certainty != Certainty::None &&
      is_too_short(race.outcomes().at(leader))) {
    advice.is_too_short = true;
    advice.certainty = Certainty::Open;
    advice.how_sure =
        "Not sure: the example ends before most workers have pushed three times. Name your own "
        "configuration.";
  }
  advice.comparison = {.cluster = advice.cluster,
                       .workers = static_cast<std::uint32_t>(experiment.cluster.workers.size()),
                       .servers = experiment.cluster.servers,
                       .first_seed = experiment.first_seed,
                       .seeds = advice.ranking.front().seeds,
                       .trained = true,
                       .target_accuracy = advice.target};
  for (const Ranked& each : advice.ranking) {
    advice.comparison.policies.push_back(std::move(race.outcomes().at(each.policy)));
  }
  return advice;
}

nlohmann::ordered_json to_json(const Advice& advice) {
  using Json = nlohmann::ordered_json;
  constexpr std::string_view kCertainties[] = {"sure", "likely", "open", "none"};
  Json ranking = Json::array();
  for (const Ranked& each : advice.ranking) {
    const bool reached = each.reached > 0;
    const bool has_interval = reached && std::isfinite(each.relative_high);
    ranking.push_back(
        {{"policy", each.policy},
         {"seeds", each.seeds},
         {"reached", each.reached},
         {"seconds_to_target", reached ? Json(each.seconds) : Json()},
         {"relative", reached ? Json(each.relative) : Json()},
         {"interval", has_interval ? Json::array({each.relative_low, each.relative_high}) : Json()},
         {"test_accuracy", each.test_accuracy ? Json(*each.test_accuracy) : Json()},
         {"samples_per_second", each.samples_per_second},
         {"wait_share_mean", each.wait_share},
         {"staleness_p95", each.staleness_p95},
         {"local_steps", each.local_steps}});
  }
  return {{"cluster", advice.cluster},
          {"policy", advice.ranking.front().policy},
          {"target_accuracy", advice.target},
          {"target_is_ours", advice.target_is_ours},
          {"gain", advice.gain},
          {"why", advice.why},
          {"certainty", kCertainties[static_cast<std::size_t>(advice.certainty)]},
          {"how_sure", advice.how_sure},
          {"ranking", std::move(ranking)},
          {"runs", advice.runs},
          {"compute_seconds", advice.compute_seconds}};
}

}  // namespace paceline::lab
