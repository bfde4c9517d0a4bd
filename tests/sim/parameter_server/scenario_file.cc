#include <algorithm>
#include <initializer_list>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "tests/sim/draw.h"
#include "tests/sim/parameter_server/script.h"
#include "tests/sim/scenario.h"

// This file reads scenario files (tests/scenarios). The seed decides whatever a file leaves open.
namespace paceline::sim {
namespace {

using Json = nlohmann::json;

constexpr std::pair<std::string_view, Fault::Kind> kKinds[] = {
    {"kill", Fault::Kind::Kill},
    {"pause", Fault::Kind::Pause},
    {"break_link", Fault::Kind::BreakLink},
    {"stop", Fault::Kind::Stop},
    {"hang", Fault::Kind::Hang},
};

Status known(const Json& object, std::initializer_list<std::string_view> keys) {
  for (const auto& [key, value] : object.items()) {
    if (std::ranges::find(keys, key) != keys.end()) continue;
    return fail(Code::InvalidArgument, cat("'", key, "' is unknown here"),
                cat("there are ", join(std::vector<std::string>(keys.begin(), keys.end()))));
  }
  return {};
}

Duration drawn(Rng& rng, double max_seconds) {
  return Duration{rng.between(0, from_seconds(max_seconds).count())};
}

// Picks a random node of the given role, such as any worker for "worker".
NodeId node_of(std::string_view role, const TestScenario& scenario, Rng& rng) {
  const auto one_of = [&](std::uint32_t count) {
    return static_cast<std::uint32_t>(rng.below(std::max(count, 1U)));
  };
  if (role == "coordinator") return kCoordinator;
  if (role == "evaluator") return kEvaluator;
  if (role == "server") return server_node(one_of(scenario.run.servers));
  return worker_node({one_of(scenario.run.workers)});
}

// Draws whom the faults hit, when, and for how long.
std::vector<Fault> draw_faults(const Json& of, Rng& rng, const TestScenario& scenario) {
  std::vector<Fault> faults;
  const std::vector<std::string> roles = of.at("roles");
  const std::uint64_t max_times = of.value("times", std::uint64_t{1});
  for (std::uint64_t n = 1 + rng.below(max_times); n > 0; --n) {
    Fault fault{.node = node_of(roles.at(rng.below(roles.size())), scenario, rng),
                .at = drawn(rng, of.value("within", 10.0)),
                .length = drawn(rng, of.value("length", 0.0)),
                .peer = kCoordinator};
    if (of.contains("restart_after")) fault.restart_after = drawn(rng, of["restart_after"]);
    faults.push_back(fault);
  }
  return faults;
}

// During a partition, one process reaches no other.
void add_cuts(const Json& of, Rng& rng, TestScenario& scenario) {
  std::vector<NodeId> nodes{kCoordinator, kEvaluator};
  for (std::uint32_t w = 0; w < scenario.run.workers; ++w) nodes.push_back(worker_node({w}));
  for (std::uint32_t s = 0; s < scenario.run.servers; ++s) nodes.push_back(server_node(s));
  for (const Fault& cut : draw_faults(of, rng, scenario)) {
    for (const NodeId other : nodes) {
      if (other == cut.node) continue;
      scenario.cuts.push_back({cut.node, other, true, cut.at, cut.at + cut.length});
    }
  }
}

void add_faults(const Json& of, Rng& rng, TestScenario& scenario) {
  const std::string name = of.at("kind");
  if (name == "partition") return add_cuts(of, rng, scenario);
  const auto kind =
      std::ranges::find(kKinds, name, &std::pair<std::string_view, Fault::Kind>::first);
  if (kind == std::end(kKinds)) throw Json::other_error::create(501, "no such kind", &of);
  for (Fault& fault : draw_faults(of, rng, scenario)) {
    fault.kind = kind->second;
    scenario.faults.push_back(fault);
  }
}

// One script in five ends early.
void add_script(const Json& of, std::uint64_t seed, TestScenario& scenario) {
  Rng rng = Rng(seed).stream("script");
  ScriptOptions script{.reads_ahead = rng.below(1 + of.value("reads_ahead", std::uint64_t{0})),
                       .epochs = 1 + rng.below(3)};
  scenario.dataset_size =
      1 + rng.below(std::max(of.value("batches", std::uint64_t{50}), std::uint64_t{1}));
  const std::uint64_t all = script.end(scenario.dataset_size);
  if (rng.chance(1, 2)) script.timeout = std::chrono::seconds(1);
  if (rng.chance(1, 3)) script.max_steps = 1 + rng.below(all);
  for (std::uint32_t w = 0; w < scenario.run.workers; ++w) {
    const std::uint64_t batches = rng.below(1 + all / scenario.run.workers);
    script.breaks_after.push_back(rng.chance(1, 5) ? std::optional(batches) : std::nullopt);
  }
  scenario.run.timeouts.hang = std::chrono::seconds(2);
  if (rng.chance(1, 2)) script.positions = 2 + rng.below(10);
  script.may_count = seed % 3 > 0;
  script.has_position = seed % 5 == 0;
  script.fixed_share = seed % 2 == 0 ? 1 : 0.1;
  scenario.dataset_size *= script.positions;
  run_as_script(scenario, std::move(script));
}

}  // namespace

Result<TestScenario> draw_scenario(std::uint64_t seed, std::string_view file) {
  Rng rng = Rng(seed).stream("scenario file");
  TestScenario scenario = draw_sound_workers(seed);
  const auto parsed = parse_json<Json>(file, kLocalJson);
  if (!parsed) {
    return fail(Code::InvalidArgument, cat("invalid scenario: ", parsed.error().what),
                "see those in tests/scenarios");
  }
  try {
    const Json& all = *parsed;
    const std::uint32_t min_workers = std::min(all.value("least_workers", 1U), 4U);
    while (scenario.run.workers < min_workers) scenario = draw_sound_workers(rng.next());
    if (auto ok = known(all, {"about", "least_workers", "policies", "samples", "is_calm",
                              "may_fail", "torn_percent", "script", "faults"});
        !ok) {
      return fail(ok.error());
    }
    if (all.value("is_calm", false)) {
      scenario.network = {.latency = scenario.network.latency, .jitter = scenario.network.jitter};
      scenario.cuts.clear();
      scenario.faults.clear();
    }
    if (all.contains("policies")) {
      const std::vector<std::string> policies = all["policies"];
      scenario.policy = policies.at(rng.below(policies.size()));
      scenario.run.code.clear();
    }
    scenario.run.samples = all.value("samples", scenario.run.samples);
    const bool is_low_rank = scenario.run.code.starts_with("lowrank");
    scenario.may_fail = all.value("may_fail", scenario.may_fail && !all.contains("is_calm"));
    if (all.contains("torn_percent")) {
      scenario.torn = {all["torn_percent"], 100};
      scenario.reports_deaths = true;
      scenario.may_fail = scenario.may_fail || is_low_rank;  // The rank may not fit the model.
      scenario.run.checkpoints.every_samples = 1 + rng.below(1 + scenario.run.samples / 5);
    }
    if (all.contains("script")) {
      if (auto ok = known(all["script"], {"reads_ahead", "batches"}); !ok) return fail(ok.error());
      add_script(all["script"], seed, scenario);
    }
    for (const Json& faults : all.value("faults", Json::array())) {
      if (auto ok = known(faults, {"kind", "roles", "times", "within", "length", "restart_after"});
          !ok) {
        return fail(ok.error());
      }
      add_faults(faults, rng, scenario);
    }
  } catch (const Json::exception& error) {
    return fail(Code::InvalidArgument, cat("invalid scenario: ", error.what()),
                "see those in tests/scenarios");
  } catch (const std::out_of_range&) {
    return fail(Code::InvalidArgument, "a list of this scenario is empty");
  }
  return scenario;
}

}  // namespace paceline::sim
