#include "paceline/algo/sync/elastic_rounds.h"

#include <algorithm>
#include <functional>
#include <map>
#include <numeric>
#include <optional>
#include <queue>
#include <tuple>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/algo/sync/contract.h"
#include "paceline/algo/sync/registry.h"
#include "paceline/algo/sync/testing.h"
#include "paceline/algo/sync/zipline.h"
#include "paceline/base/random.h"
#include "paceline/base/text.h"

namespace paceline::sync {
namespace elastic_rounds_test {

using testing::id;
using testing::join;
using testing::leave;
using testing::push;
using testing::workers;

Event step(std::uint32_t worker, std::uint64_t steps, std::int64_t at) {
  return {Time{at}, Stepped{WorkerId{worker}, steps}};
}

// The same policy once more, without what it keeps to be quick: every question is put to every
// worker. Only the moment itself comes from zipline(), which has an oracle of its own.
class PlainRounds {
 public:
  explicit PlainRounds(std::uint64_t steps) : steps_(steps) {}

  Decision step(const Event& event) {
    decision_ = {};
    now_ = event.now;
    if (const auto* joined = std::get_if<Joined>(&event.what)) {
      workers_[joined->worker] = Worker{.began = now_};
      decision_.release = {joined->worker};
    } else if (const auto* stepped = std::get_if<Stepped>(&event.what)) {
      took_a_step(workers_.at(stepped->worker), *stepped);
    } else if (const auto* pushed = std::get_if<Pushed>(&event.what)) {
      came(pushed->push);
    } else if (std::holds_alternative<Waited>(event.what)) {
      stop_waiting();
    }
    std::ranges::sort(decision_.flush);
    return decision_;
  }

 private:
  struct Worker {
    Time began{};
    Duration step{};
    Duration transfer{};
    std::uint64_t measured = 0, steps = 0;
    std::uint64_t left = 0;  // of a slow one: steps until its push
    bool is_flushed = false, is_late = false;
    std::optional<PushId> push;
  };
  template <typename Is>
  std::size_t count(Is is) const {
    return static_cast<std::size_t>(
        std::ranges::count_if(workers_, [&](const auto& each) { return is(each.second); }));
  }
  static bool runs(const Worker& w) { return !w.is_flushed && !w.is_late && !w.push; }
  bool has_slow() const {
    return count([](const Worker& w) { return w.left > 0; }) > 0;
  }

  void flush(WorkerId id) {
    workers_.at(id).is_flushed = true;
    decision_.flush.push_back(id);
    is_closing_ = is_closing_ || count(runs) == 0;
  }
  void flush_all() {
    is_closing_ = true;
    for (auto& [id, worker] : workers_) {
      if (!runs(worker)) continue;
      if (worker.measured == 0) worker.step = std::max(now_ - worker.began, Duration{1});
      flush(id);
    }
  }

  void took_a_step(Worker& worker, const Stepped& event) {
    const std::uint64_t made = event.steps - std::exchange(worker.steps, event.steps);
    made_ += made;
    const Duration took = std::max(now_ - std::exchange(worker.began, now_), Duration{1});
    worker.step = ++worker.measured <= 2 ? took : worker.step + (took - worker.step) / 4;
    if (worker.left > 0 && worker.is_flushed) {
      worker.left = 0;
      if (!has_slow()) flush_all();
    } else if (worker.left > 0) {
      worker.left -= std::min(made, worker.left - 1);
      if (worker.left == 1) flush(event.worker);
    }
    if (count([](const Worker& w) { return !w.is_late; }) == 0) return;
    if (!is_closing_ && made_ / ElasticRounds::kLongest >= steps_ * workers_.size()) flush_all();
    if (!is_planned_ && !is_closing_ && now_ >= look_again_) plan();
  }

  void plan() {
    const auto is_new = [](const Worker& w) { return !w.is_late && w.measured == 0; };
    if (count(is_new) > 0) return;
    double rate = 0, made = static_cast<double>(made_);
    Duration longest{1};
    for (const auto& [id, worker] : workers_) {
      if (worker.is_late) continue;
      const auto step = static_cast<double>(worker.step.count());
      rate += 1 / step;
      made += std::min(1.0, static_cast<double>((now_ - worker.began).count()) / step);
      longest = std::max(longest, worker.step);
    }
    const double planned = static_cast<double>(steps_) * static_cast<double>(workers_.size());
    const Duration until{static_cast<std::int64_t>(std::max((planned - made) / rate, 1.0))};
    if (until > longest + longest / 2) {
      look_again_ = now_ + (until - (longest + longest / 2)) * 3 / 4;
      return;
    }
    is_planned_ = true;
    std::vector<RunProgress> rows;  // the ends of each slow worker's steps, half a step around
    std::vector<std::pair<WorkerId, std::uint64_t>> slow;
    for (const auto& [id, worker] : workers_) {
      if (!runs(worker) || 2 * worker.step <= longest) continue;
      Time end = std::max(worker.began + worker.step, now_);
      std::uint64_t before = 0;
      for (; end < now_ + until - longest / 2; end += worker.step) ++before;
      const Duration room = std::max(now_ + until + longest / 2 - end, Duration{});
      rows.push_back({end, worker.step, static_cast<std::uint32_t>(1 + room / worker.step)});
      slow.emplace_back(id, before);
    }
    if (slow.empty()) return flush_all();
    const auto chosen = zipline(rows);
    for (std::size_t i = 0; i < slow.size(); ++i) {
      workers_.at(slow[i].first).left = slow[i].second + chosen.index[i];
    }
    for (const auto& [id, before] : slow) {
      if (workers_.at(id).left == 1) flush(id);
    }
  }

  void came(const PushId& push) {
    Worker& worker = workers_.at(push.worker);
    worker.transfer = std::max(now_ - worker.began, Duration{1});
    longest_transfer_ = std::max(worker.transfer, longest_transfer_ - longest_transfer_ / 16);
    if (worker.is_late) {
      begin_round(push.worker);
      decision_.apply = {{{push}}};
      return;
    }
    worker.push = push;
    worker.left = 0;
    if (!is_closing_ && !has_slow()) flush_all();
    settle();
  }

  void stop_waiting() {
    for (auto& [id, worker] : workers_) {
      const bool is_awaited =
          !worker.push && !worker.is_late && (worker.is_flushed || worker.left > 0);
      const Duration usual = worker.step + std::max(worker.transfer, longest_transfer_);
      if (!is_awaited || worker.began + ElasticRounds::kPatience * usual > now_) continue;
      if (!worker.is_flushed) flush(id);
      worker.is_late = true;
      worker.left = 0;
    }
    if (!is_closing_ && is_planned_ && !has_slow()) flush_all();
    settle();
  }

  void begin_round(WorkerId id) {
    Worker& worker = workers_.at(id);
    worker.is_flushed = worker.is_late = false;
    worker.push.reset();
    worker.began = now_;
    worker.steps = 0;
    decision_.release.push_back(id);
  }

  void settle() {
    const auto is_awaited = [](const Worker& w) { return w.is_flushed && !w.is_late && !w.push; };
    if (!is_closing_ || count(is_awaited) > 0) return;
    std::vector<PushId> together;
    for (auto& [id, worker] : workers_) {
      if (!worker.push) continue;
      together.push_back(*worker.push);
      begin_round(id);
    }
    if (!together.empty()) decision_.apply.push_back({together});
    made_ = 0;
    is_planned_ = is_closing_ = false;
    look_again_ = Time{};
  }

  std::uint64_t steps_;
  std::map<WorkerId, Worker> workers_;
  std::uint64_t made_ = 0;
  bool is_planned_ = false, is_closing_ = false;
  Time look_again_{};
  Duration longest_transfer_{};
  Time now_{};
  Decision decision_;
};

// Workers that make local steps, on a clock of their own. A message takes `kLatency`.
class Clocks {
 public:
  static constexpr double kLatency = 0.02;  // in steps of the fastest

  Clocks(std::vector<double> steps, double jitter, std::uint64_t local_steps)
      : steps_(std::move(steps)),
        jitter_(jitter),
        policy_("elastic_bsp", local_steps),
        plain_(local_steps) {}

  // From that time on, the worker needs `factor` times as long.
  void slow_down(std::uint32_t worker, double at, double factor) {
    slow_worker_ = worker;
    slow_at_ = at;
    factor_ = factor;
  }
  void stop(std::uint32_t worker, double at, double seconds) {
    stopped_ = worker;
    stops_at_ = at;
    stops_for_ = seconds;
  }

  // The share of the workers' joint speed that is used, from `from` on until `until`.
  double run(double from, double until) {
    workers_.resize(steps_.size());
    for (std::uint32_t w = 0; w < steps_.size(); ++w) tell(Joined{WorkerId{w}}, 0);
    double possible = 0;
    for (std::uint32_t w = 0; w < steps_.size(); ++w) {
      const double factor = w == slow_worker_ && from >= slow_at_ ? factor_ : 1;
      possible += (until - from) / (steps_[w] * factor);
    }
    std::uint64_t made = 0;
    while (!queue_.empty() && std::get<0>(queue_.top()) < until) {
      const auto [now, number, what] = queue_.top();
      queue_.pop();
      made += what(now) && now >= from ? 1 : 0;
    }
    return static_cast<double>(made) / possible;
  }
  std::vector<std::uint64_t> rounds;  // steps of each

 private:
  struct Worker {
    std::uint64_t steps = 0;  // since its release
    Step pushes = 0;
    bool flushed = false;
  };

  void plan(double at, std::function<bool(double)> what) {
    queue_.emplace(at, planned_++, std::move(what));
  }

  void begin_step(std::uint32_t w, double now) {
    double took = steps_[w] * (1 + jitter_ * (2 * rng_.unit() - 1));
    if (w == slow_worker_ && now >= slow_at_) took *= factor_;
    if (w == stopped_ && now >= stops_at_) took += std::exchange(stops_for_, 0);
    plan(now + took, [this, w](double end) {
      Worker& worker = workers_[w];
      const std::uint64_t made = ++worker.steps;
      plan(end + kLatency, [this, w, made](double at) {
        tell(Stepped{WorkerId{w}, made}, at);
        return false;
      });
      if (worker.flushed) {
        plan(end + kLatency, [this, w](double at) {
          tell(Pushed{id(w, workers_[w].pushes++)}, at);
          return false;
        });
      } else {
        begin_step(w, end);
      }
      return true;
    });
  }

  void tell(decltype(Event::what) what, double now) {
    const Event event{from_seconds(now), std::move(what)};
    const Decision decision = policy_.step(event);
    const Decision plain = plain_.step(event);
    std::vector<WorkerId> flush = decision.flush;
    std::ranges::sort(flush);
    ASSERT_EQ(flush, plain.flush) << now << ": " << decision.reason;
    ASSERT_EQ(decision.release, plain.release) << now << ": " << decision.reason;
    ASSERT_EQ(decision.apply, plain.apply) << now << ": " << decision.reason;
    for (const WorkerId id : decision.flush) {
      plan(now + kLatency, [this, id](double) { return workers_[id.value].flushed = true, false; });
    }
    for (const WorkerId id : decision.release) {
      workers_[id.value].steps = 0;
      workers_[id.value].flushed = false;
      plan(now + kLatency, [this, id](double at) { return begin_step(id.value, at), false; });
    }
    if (const auto at = policy_.wakes_at()) {
      plan(std::max(now, to_seconds(*at)) + 1e-6, [this](double later) {
        if (policy_.wakes_at() && to_seconds(*policy_.wakes_at()) <= later) tell(Waited{}, later);
        return false;
      });
    }
  }

  std::vector<double> steps_;
  double jitter_;
  ElasticRounds policy_;
  PlainRounds plain_;
  Rng rng_{7};
  std::vector<Worker> workers_;
  using Plan = std::tuple<double, std::uint64_t, std::function<bool(double)>>;
  struct Later {
    bool operator()(const Plan& a, const Plan& b) const {
      return std::pair(std::get<0>(a), std::get<1>(a)) > std::pair(std::get<0>(b), std::get<1>(b));
    }
  };
  std::priority_queue<Plan, std::vector<Plan>, Later> queue_;
  std::uint64_t planned_ = 0;
  std::uint32_t slow_worker_ = ~0U;
  std::uint32_t stopped_ = ~0U;
  double slow_at_ = 0, factor_ = 1, stops_at_ = 0, stops_for_ = 0;
};

struct Case {
  std::vector<double> steps;
  std::uint64_t local_steps;
  double jitter;
  double least;
};

// The shares of docs/explanation/local-steps.md.
TEST(ElasticRounds, UnequalWorkersHardlyWait) {
  const std::vector<double> mild{1, 1, 1, 3}, harsh{1, 1, 2, 10}, equal(8, 1.0);
  const std::vector<double> all_slow{1, 1, 7, 10};  // two that are slow in their own ways
  const Case cases[] = {
      {mild, 16, 0.05, 0.95}, {mild, 16, 0.5, 0.95},      {harsh, 16, 0.05, 0.95},
      {harsh, 16, 0.5, 0.95}, {mild, 4, 0.05, 0.90},      {mild, 4, 0.5, 0.90},
      {harsh, 4, 0.05, 0.90}, {harsh, 4, 0.5, 0.90},      {equal, 16, 0.05, 0.97},
      {equal, 4, 0.05, 0.96}, {all_slow, 16, 0.05, 0.95},
  };
  for (const Case& each : cases) {
    Clocks clocks(each.steps, each.jitter, each.local_steps);
    const double used = clocks.run(100, 4000);
    EXPECT_GE(used, each.least) << each.steps.size() << " workers, the last " << each.steps.back()
                                << ", H = " << each.local_steps << ", jitter " << each.jitter;
    RecordProperty(cat("used by ", each.steps.size(), " of 1 to ", each.steps.back(), ", ",
                       each.local_steps, " local steps, jitter ", each.jitter),
                   cat(used));
  }
}

TEST(ElasticRounds, AWorkerThatBecomesSlowerCostsNothing) {
  for (const std::uint64_t local_steps : {4U, 16U}) {
    for (const std::vector<double>& steps : {std::vector<double>{1, 1, 1, 3}, {1, 1, 2, 10}}) {
      Clocks clocks(steps, 0.05, local_steps);
      clocks.slow_down(3, 500, 2);
      EXPECT_GE(clocks.run(500, 2500), local_steps == 4 ? 0.90 : 0.95) << steps.back();
    }
  }
}

// The others make at most four times the steps of a round, then they go on without it.
TEST(ElasticRounds, AWorkerThatStallsIsLeftOut) {
  for (const double phase : {0.0, 0.7, 1.4, 2.1, 2.8, 3.5}) {
    Clocks clocks({1, 1, 1, 1}, 0.05, 4);
    clocks.stop(2, 200 + phase, 400);
    EXPECT_GE(clocks.run(200, 600), 0.70) << phase;  // three of four could be used
  }
}

TEST(ElasticRounds, KeepsTheContract) {
  for (const std::uint64_t local_steps : {1U, 3U, 50U}) {
    const Status kept =
        check_contract([&] { return std::make_unique<ElasticRounds>("elastic_bsp", local_steps); });
    EXPECT_TRUE(kept) << (kept ? "" : kept.error().what);
  }
}

TEST(ElasticRounds, APushWithoutAFlushEndsTheRound) {
  ElasticRounds policy("elastic_bsp", 10);
  policy.step(join(0));
  policy.step(join(1));
  policy.step(step(0, 1, 5));
  EXPECT_EQ(policy.step(push(1, 0, 6)).flush, workers({0}));
  const Decision barrier = policy.step(push(0, 0, 9));
  EXPECT_EQ(barrier.apply, (std::vector<Apply>{{{id(0, 0), id(1, 0)}}}));
  EXPECT_EQ(barrier.release, workers({0, 1}));
}

TEST(ElasticRounds, ALateChangeStillCountsWhenItComes) {
  ElasticRounds policy("elastic_bsp", 10);
  policy.step(join(0));
  policy.step(join(1));
  policy.step(step(0, 1, 5));
  policy.step(push(1, 0, 6));  // worker 0 is flushed
  EXPECT_EQ(policy.step({*policy.wakes_at(), Waited{}}).release, workers({1}));
  const Decision late = policy.step(push(0, 0, 100));
  EXPECT_EQ(late.apply, (std::vector<Apply>{{{id(0, 0)}}}));
  EXPECT_EQ(late.release, workers({0}));
}

TEST(ElasticRounds, ARoundEndsAlthoughAllWereLateForAWhile) {
  for (const std::uint64_t late_steps : {2U, 40U}) {
    ElasticRounds policy("elastic_bsp", 10);
    policy.step(join(0));
    policy.step(join(1));
    policy.step(step(0, 1, 5));
    policy.step(push(1, 0, 6));
    policy.step({*policy.wakes_at(), Waited{}});  // worker 0 is late
    policy.step(leave(1, 90));
    policy.step({Time{95}, Stepped{WorkerId{0}, late_steps + 1, Duration{5}}});
    policy.step(push(0, 0, 100));
    std::uint64_t steps = 0;
    for (int at = 105; steps < 100 && policy.step(step(0, ++steps, at)).flush.empty();) at += 5;
    EXPECT_LE(steps, 10U) << late_steps;
  }
}

TEST(ElasticRounds, TheLastOneWhoLeavesEndsTheRound) {
  ElasticRounds policy("elastic_bsp", 10);
  policy.step(join(0));
  policy.step(join(1));
  policy.step(push(1, 0, 6));
  policy.step(leave(1, 7));
  EXPECT_EQ(policy.step(leave(0, 8)).apply, (std::vector<Apply>{{{id(1, 0)}}}));
}

TEST(ElasticRounds, IsElasticBspWithLocalSteps) {
  EXPECT_TRUE((*make_policy("elastic_bsp:20", 8))->flushes());
  EXPECT_EQ((*make_policy("elastic_bsp:20", 8))->spec(), "elastic_bsp:20");
  EXPECT_FALSE((*make_policy("elastic_bsp:20"))->flushes());
  EXPECT_FALSE((*make_policy("bsp", 8))->flushes());
}

}  // namespace elastic_rounds_test
}  // namespace paceline::sync
