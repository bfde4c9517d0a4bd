// Compares every policy with a second, simple one. The simple one keeps nothing but the list of
// what happened, and works out each answer from the whole list.
#include <functional>
#include <map>
#include <optional>
#include <set>

#include <gmock/gmock.h>

#include "paceline/base/text.h"
#include "paceline/sync/random_events.h"
#include "paceline/sync/registry.h"
#include "tests/fixtures/sync/testing.h"

namespace paceline::sync {
namespace oracle_test {

using namespace testing;

constexpr std::uint64_t kLists = 2'000;  // of events, a policy

class Oracle {
 public:
  virtual ~Oracle() = default;

  Decision step(const Event& event) {
    const std::int64_t newest = history_.empty() ? 0 : history_.back().at;
    now_ = std::max(newest, event.now.count());
    Decision decision;
    if (const auto* joined = std::get_if<Joined>(&event.what)) {
      if (in(joined->worker)) return {};
      const bool is_released = on_join(joined->worker);
      note('J', {joined->worker});
      if (is_released) decision.release.push_back(joined->worker);
    } else if (const auto* pushed = std::get_if<Pushed>(&event.what)) {
      if (!makes_sense(pushed->push)) return {};
      note('P', pushed->push);
      decision = on_push(pushed->push);
    } else {
      const auto& [worker, may_return] = std::get<Left>(event.what);
      if (!in(worker) && (may_return || !away(worker))) return {};
      note(may_return && reserves_slots() ? 'A' : 'L', {worker});
      decision = on_change();
    }
    std::sort(decision.release.begin(), decision.release.end());
    for (const WorkerId worker : decision.cancel) note('L', {worker});
    for (const WorkerId worker : decision.release) note('R', {worker});
    return decision;
  }

 protected:
  struct Entry {
    char what;  // Join, Push, Release, Leave, Away, Barrier, Update
    PushId id;
    std::int64_t at;
  };

  virtual bool reserves_slots() const { return false; }
  virtual bool on_join(WorkerId) { return true; }  // may it begin at once?
  virtual Decision on_push(const PushId& push) = 0;
  virtual Decision on_change() { return {}; }

  void note(char what, PushId id) { history_.push_back({what, id, now_}); }
  // Index of the last entry of that kind before `end`; -1 if there is none.
  int last(char what, std::optional<WorkerId> worker = {}, int end = -1) const {
    for (int i = (end < 0 ? static_cast<int>(history_.size()) : end) - 1; i >= 0; --i) {
      const Entry& entry = history_[static_cast<std::size_t>(i)];
      if (entry.what == what && (!worker || entry.id.worker == *worker)) return i;
    }
    return -1;
  }
  bool in(WorkerId worker) const {
    return last('J', worker) > std::max(last('L', worker), last('A', worker));
  }
  bool away(WorkerId worker) const {
    return last('A', worker) > std::max(last('L', worker), last('J', worker));
  }
  bool released(WorkerId worker) const {
    return in(worker) && last('R', worker) > std::max(last('P', worker), last('J', worker));
  }
  std::vector<WorkerId> all_in() const {
    std::vector<WorkerId> out;
    for (std::uint32_t w = 0; w < 8; ++w) {
      if (in(WorkerId{w})) out.push_back(WorkerId{w});
    }
    return out;
  }
  bool makes_sense(const PushId& push) const {
    if (!released(push.worker)) return false;
    for (const Entry& entry : history_) {
      if (entry.what == 'P' && entry.id.worker == push.worker && !(entry.id < push)) return false;
    }
    return true;
  }
  // Pushes of the worker after entry `since`.
  std::uint64_t pushes(WorkerId worker, int since) const {
    std::uint64_t count = 0;
    for (std::size_t i = static_cast<std::size_t>(since + 1); i < history_.size(); ++i) {
      if (history_[i].what == 'P' && history_[i].id.worker == worker) ++count;
    }
    return count;
  }
  std::int64_t at(int index) const { return history_[static_cast<std::size_t>(index)].at; }

  std::vector<Entry> history_;
  std::int64_t now_ = 0;
};

class AspOracle final : public Oracle {
  Decision on_push(const PushId& push) override {
    return {.apply = {{{push}}}, .release = {push.worker}};
  }
};

class RingmasterOracle final : public Oracle {
 public:
  explicit RingmasterOracle(std::int64_t threshold) : threshold_(threshold) {}

 private:
  Decision on_push(const PushId& push) override {
    const auto began = history_.begin() + last('R', push.worker);
    if (std::ranges::count(began, history_.end(), 'U', &Entry::what) >= threshold_) {
      return {.drop = {push}, .release = {push.worker}};
    }
    note('U', push);
    return {.apply = {{{push}}}, .release = {push.worker}};
  }

  std::int64_t threshold_;
};

class BspOracle final : public Oracle {
  bool reserves_slots() const override { return true; }

  // Batches that nobody has pushed or computes.
  std::int64_t missing() const {
    std::int64_t missing = -std::ssize(superstep());
    for (std::uint32_t w = 0; w < 8; ++w) {
      const WorkerId worker{w};
      if ((in(worker) && !released(worker)) || away(worker)) ++missing;
    }
    return missing;
  }
  std::vector<PushId> superstep() const {
    std::vector<PushId> pushes;
    for (std::size_t i = static_cast<std::size_t>(last('B') + 1); i < history_.size(); ++i) {
      if (history_[i].what == 'P') pushes.push_back(history_[i].id);
    }
    std::sort(pushes.begin(), pushes.end());
    return pushes;
  }

  bool on_join(WorkerId worker) override { return missing() + (away(worker) ? 0 : 1) > 0; }
  Decision on_push(const PushId&) override { return on_change(); }
  Decision on_change() override {
    Decision decision;
    std::int64_t computing = 0;
    for (const WorkerId worker : all_in()) {
      if (released(worker)) {
        ++computing;
      } else if (std::ssize(decision.release) < missing()) {
        decision.release.push_back(worker);
      }
    }
    const Entry& newest = history_.back();
    const bool is_deserted = all_in().empty() && newest.what == 'L' &&
                             last('J', newest.id.worker) > last('A', newest.id.worker);
    const bool is_complete = computing == 0 && missing() <= 0;
    if (superstep().empty() || !(is_deserted || is_complete)) return decision;
    decision = {.apply = {{superstep()}}, .release = all_in()};
    note('B', {});
    return decision;
  }
};

class KSyncOracle final : public Oracle {
 public:
  explicit KSyncOracle(std::int64_t k) : k_(k) {}

 private:
  Decision on_push(const PushId&) override { return on_change(); }
  Decision on_change() override {
    Decision decision;
    for (const WorkerId worker : all_in()) {
      (released(worker) ? decision.cancel : decision.release).push_back(worker);
    }
    std::vector<PushId> superstep;
    for (std::size_t i = static_cast<std::size_t>(last('B') + 1); i < history_.size(); ++i) {
      if (history_[i].what == 'P') superstep.push_back(history_[i].id);
    }
    if (superstep.empty()) return {};
    if (std::ssize(superstep) < k_ && !decision.cancel.empty()) return {};
    note('B', {});
    std::sort(superstep.begin(), superstep.end());
    decision.apply = {{superstep}};
    return decision;
  }

  std::int64_t k_;
};

class BackupOracle final : public Oracle {
 public:
  explicit BackupOracle(std::int64_t spare) : spare_(spare) {}

 private:
  Decision on_push(const PushId& push) override {
    if (last('R', push.worker) < last('B')) return {.drop = {push}, .release = {push.worker}};
    return on_change();
  }
  Decision on_change() override {
    std::vector<PushId> superstep;
    for (int i = last('B') + 1; i < std::ssize(history_); ++i) {
      const Entry& entry = history_[static_cast<std::size_t>(i)];
      const bool in_time = entry.what == 'P' && last('R', entry.id.worker, i) > last('B');
      if (in_time) superstep.push_back(entry.id);
    }
    std::vector<WorkerId> waiting;
    for (const WorkerId worker : all_in()) {
      if (!released(worker)) waiting.push_back(worker);
    }
    if (superstep.empty() || std::ssize(waiting) + spare_ < std::ssize(all_in())) return {};
    note('B', {});
    std::sort(superstep.begin(), superstep.end());
    return {.apply = {{superstep}}, .release = waiting};
  }

  std::int64_t spare_;
};

// SSP and the printed DSSP: a clock each, and a rule who runs on above the lower bound.
class ClockOracle : public Oracle {
 public:
  explicit ClockOracle(std::int64_t low) : low_(low) {}

 protected:
  bool on_join(WorkerId worker) override {
    start_[worker] = all_in().empty() ? 0 : slowest_clock();
    extra_[worker] = 0;
    return true;
  }
  std::int64_t clock(WorkerId w) const {
    return start_.at(w) + static_cast<std::int64_t>(pushes(w, last('J', w)));
  }
  std::int64_t slowest_clock() const {
    std::int64_t min_clock = INT64_MAX;
    for (const WorkerId w : all_in()) min_clock = std::min(min_clock, clock(w));
    return min_clock;
  }
  std::int64_t gap(WorkerId w) const { return clock(w) - slowest_clock(); }
  std::int64_t last_push(WorkerId w) const { return at(std::max(last('P', w), last('J', w))); }
  WorkerId slowest() const {
    std::tuple<std::int64_t, std::int64_t, WorkerId> best{INT64_MAX, 0, {}};
    for (const WorkerId w : all_in()) best = std::min(best, {clock(w), last_push(w), w});
    return std::get<2>(best);
  }
  bool fastest(WorkerId w) const {
    for (const WorkerId other : all_in()) {
      if (clock(other) > clock(w)) return false;
    }
    return true;
  }
  static std::int64_t controller(std::int64_t a_p, std::int64_t i_p, std::int64_t a_q,
                                 std::int64_t i_q, std::int64_t r_max) {
    std::pair<std::int64_t, std::int64_t> best{INT64_MAX, 0};
    for (std::int64_t r = 0; r <= r_max; ++r) {
      for (std::int64_t k = 0; k <= r_max; ++k) {
        best = std::min(best, {std::abs(std::max(a_p, a_q + i_q) + k * i_q - (a_p + r * i_p)), r});
      }
    }
    return best.second;
  }

  virtual bool runs_on(WorkerId worker) = 0;
  Decision on_push(const PushId& push) override {
    const bool on = runs_on(push.worker);
    Decision decision = on_change();
    decision.apply = {{{push}}};
    auto& release = decision.release;
    if (on && std::find(release.begin(), release.end(), push.worker) == release.end()) {
      release.push_back(push.worker);
    }
    return decision;
  }
  Decision on_change() override {
    Decision decision;
    for (const WorkerId w : all_in()) {
      if (!released(w) && gap(w) <= low_) decision.release.push_back(w);
    }
    return decision;
  }

  std::int64_t low_;
  std::map<WorkerId, std::int64_t> start_;
  std::map<WorkerId, std::int64_t> extra_;
};

class SspOracle final : public ClockOracle {
  using ClockOracle::ClockOracle;
  bool runs_on(WorkerId) override { return false; }
};

class DsspOracle final : public Oracle {
 public:
  DsspOracle(std::int64_t low, std::int64_t high) : low_(low), high_(high) {}

 private:
  std::optional<int> oldest_release() const {
    std::set<int> running;
    for (const WorkerId w : all_in()) {
      if (released(w)) running.insert(last('R', w));
    }
    return running.empty() ? std::nullopt : std::optional(*running.begin());
  }
  std::int64_t lead(WorkerId w) const {
    const std::optional<int> since = oldest_release();
    return since ? static_cast<std::int64_t>(pushes(w, *since)) : 0;
  }
  std::int64_t interval(WorkerId w) const {
    const int pushed = last('P', w);
    return at(pushed) - at(last('R', w, pushed));
  }
  // The paper's search for the best number of extra steps, within the upper bound.
  std::int64_t extra_steps(WorkerId p) const {
    const int began = *oldest_release();
    const WorkerId q = history_[static_cast<std::size_t>(began)].id.worker;
    if (last('P', p) < last('J', p) || last('P', q) < last('J', q)) return 0;
    const std::int64_t end = at(began) + interval(q);
    const std::int64_t step = std::max<std::int64_t>(interval(p), 1);
    std::pair<std::int64_t, std::int64_t> best{INT64_MAX, 0};
    for (std::int64_t r = 0; lead(p) + r <= high_ + 1; ++r) {
      best = std::min(best, {std::abs(now_ + r * step - end), r});
    }
    return best.second;
  }

  bool on_join(WorkerId worker) override { return lead(worker) <= low_; }
  Decision on_push(const PushId& push) override {
    EXPECT_LE(lead(push.worker), high_ + 1);
    return {.apply = {{{push}}}, .release = on_change().release};
  }
  Decision on_change() override {
    Decision decision;
    for (const WorkerId w : all_in()) {
      if (!released(w) && (lead(w) <= low_ || extra_steps(w) > 0)) decision.release.push_back(w);
    }
    return decision;
  }

  std::int64_t low_;
  std::int64_t high_;
};

class LiteralOracle final : public ClockOracle {
 public:
  LiteralOracle(std::int64_t low, std::int64_t high) : ClockOracle(low), high_(high) {}

 private:
  std::int64_t interval(WorkerId w) const {
    const int pushed = last('P', w);
    return at(pushed) - at(std::max(last('P', w, pushed), last('J', w, pushed)));
  }
  bool runs_on(WorkerId p) override {
    if (extra_[p] > 0) return extra_[p]-- > 0;
    if (gap(p) <= low_) return true;
    const WorkerId q = slowest();
    if (!fastest(p) || pushes(q, last('J', q)) == 0) return false;
    extra_[p] = controller(now_, interval(p), last_push(q), interval(q), high_ - low_);
    return extra_[p] > 0;
  }
  std::int64_t high_;
};

class ElasticOracle final : public Oracle {
 public:
  ElasticOracle(std::int64_t lookahead, bool mean, bool paper)
      : lookahead_(lookahead), mean_(mean), paper_(paper) {}

 private:
  using Ends = std::vector<std::int64_t>;

  bool on_join(WorkerId worker) override {
    quota_.erase(worker);
    return true;
  }
  std::uint64_t made(WorkerId w) const { return pushes(w, std::max(last('B'), last('J', w))); }
  bool waits(WorkerId w) const { return in(w) && !released(w); }

  std::int64_t interval(WorkerId w) const {
    std::int64_t estimate = 0;
    int seen = 0;
    for (int i = last('J', w); i < static_cast<int>(history_.size()); ++i) {
      const Entry& entry = history_[static_cast<std::size_t>(i)];
      if (entry.what != 'P' || entry.id.worker != w) continue;
      const std::int64_t took = std::max<std::int64_t>(1, entry.at - at(last('R', w, i)));
      const bool is_warm = ++seen > 2;
      estimate = is_warm && mean_ ? estimate + (took - estimate) / 10 : took;
    }
    return estimate;
  }

  Decision on_push(const PushId& push) override {
    bool is_last = false;
    if (planned_ && quota_.contains(push.worker)) {
      is_last = made(push.worker) >= quota_.at(push.worker);
    } else if (planned_) {
      is_last = true;
      for (const auto& [w, quota] : quota_) is_last = is_last && (!in(w) || !released(w));
    }
    Decision decision;
    if (is_last || (!deadlines_.empty() && now_ > *deadlines_.begin())) {
      buffer_.insert(push);
      const std::int64_t took = std::max<std::int64_t>(1, now_ - at(last('R', push.worker)));
      deadlines_.insert(now_ + planned_wait_ + took);
    } else {
      decision.apply.push_back({{push}});
      decision.release.push_back(push.worker);
      note('R', {push.worker});  // noted again by the base: harmless, same time
    }
    const Decision due = on_change();
    decision.apply.insert(decision.apply.end(), due.apply.begin(), due.apply.end());
    decision.release.insert(decision.release.end(), due.release.begin(), due.release.end());
    return decision;
  }

  Decision on_change() override {
    const std::vector<WorkerId> live = all_in();
    std::erase_if(quota_, [&](const auto& entry) { return !in(entry.first); });
    if (!planned_ && buffer_.empty() && !live.empty() &&
        std::all_of(live.begin(), live.end(), [&](WorkerId w) { return made(w) >= 2; })) {
      plan(live);
    }
    Decision decision;
    if (!buffer_.empty() &&
        std::all_of(live.begin(), live.end(), [&](WorkerId w) { return waits(w); })) {
      decision.apply.push_back({{buffer_.begin(), buffer_.end()}});
      decision.release = live;
      buffer_.clear();
      quota_.clear();
      deadlines_.clear();
      planned_ = false;
      note('B', {});
    }
    std::set<std::int64_t> intervals;
    for (const WorkerId w : live) intervals.insert(interval(w));
    if (live.empty()) {
      planned_ = false;
      deadlines_.clear();
    } else if (deadlines_.empty() && !intervals.contains(0)) {
      deadlines_ = {now_ + 4 * *intervals.rbegin()};
    }
    return decision;
  }

  // For each predicted end: how long does the first to arrive wait if the barrier is there?
  void plan(const std::vector<WorkerId>& live) {
    std::int64_t longest = 0;
    for (const WorkerId w : live) longest = std::max(longest, interval(w));
    std::vector<Ends> rows;
    for (const WorkerId w : live) {
      const std::int64_t length = interval(w);
      std::int64_t count = lookahead_;
      while (count * length < 2 * longest) ++count;
      std::int64_t end = at(last('P', w));
      if (!paper_) end = std::max(end + length, now_);
      Ends& row = rows.emplace_back();
      for (std::int64_t i = 0; i < count; ++i) row.push_back(end + i * length);
    }
    std::pair<std::int64_t, std::int64_t> best{INT64_MAX, 0};
    for (const Ends& row : rows) {
      for (const std::int64_t barrier : row) best = std::min(best, {wait(rows, barrier), barrier});
    }
    for (std::size_t p = 0; p < live.size(); ++p) {
      const auto after = std::upper_bound(rows[p].begin(), rows[p].end(), best.second);
      const auto index = static_cast<std::uint64_t>(after - rows[p].begin());
      const std::uint64_t more = paper_ ? (index > 1 ? index - 1 : 1) : index;
      quota_[live[p]] = made(live[p]) + more;
    }
    planned_ = true;
    planned_wait_ = best.first;
    deadlines_ = {best.second};
  }
  static std::int64_t wait(const std::vector<Ends>& rows, std::int64_t barrier) {
    std::int64_t longest = 0;
    for (const Ends& row : rows) {
      const auto after = std::upper_bound(row.begin(), row.end(), barrier);
      if (after == row.begin()) return INT64_MAX;
      longest = std::max(longest, barrier - *(after - 1));
    }
    return longest;
  }

  std::int64_t lookahead_;
  bool mean_;
  bool paper_;
  bool planned_ = false;
  std::int64_t planned_wait_ = 0;
  std::set<std::int64_t> deadlines_;
  std::map<WorkerId, std::uint64_t> quota_;
  std::set<PushId> buffer_;
};

std::string in_words(const Decision& decision) {
  std::string text = "apply";
  for (const Apply& apply : decision.apply) {
    text += " [";
    for (const PushId& push : apply.pushes) text += cat(to_string(push), "; ");
    text += "]";
  }
  text += " release";
  for (const WorkerId worker : decision.release) text += cat(" ", worker);
  return text + " : " + decision.reason;
}

void expect_agreement(const std::function<std::string(Rng&)>& spec_of,
                      const std::function<std::unique_ptr<Oracle>(std::string_view)>& oracle_of) {
  for (std::uint64_t seed = 0; seed < kLists; ++seed) {
    Rng rng(seed);
    const std::string spec = spec_of(rng);
    const auto policy = *make_policy(spec);
    const auto oracle = oracle_of(spec);
    RandomEvents events(rng.stream("events"), static_cast<std::uint32_t>(rng.between(1, 5)),
                        *policy);
    const std::int64_t length = rng.between(20, 60);
    for (std::int64_t i = 0; i < length; ++i) {
      const Event event = events.next();
      const Decision decision = policy->step(event);
      const Decision expected = oracle->step(event);
      ASSERT_TRUE(decision.apply == expected.apply && decision.drop == expected.drop &&
                  decision.cancel == expected.cancel && decision.release == expected.release)
          << spec << ", list " << seed << ", event " << i << "\npolicy: " << in_words(decision)
          << "\noracle: " << in_words(expected);
    }
  }
}

std::int64_t number(std::string_view text) { return static_cast<std::int64_t>(*parse_uint(text)); }

TEST(OracleTest, BSP) {
  expect_agreement([](Rng&) { return "bsp"; },
                   [](std::string_view) { return std::make_unique<BspOracle>(); });
}
TEST(OracleTest, ASP) {
  expect_agreement([](Rng&) { return "asp"; },
                   [](std::string_view) { return std::make_unique<AspOracle>(); });
}
TEST(OracleTest, SSP) {
  expect_agreement(
      [](Rng& rng) { return cat("ssp:", rng.below(5)); },
      [](std::string_view spec) { return std::make_unique<SspOracle>(number(spec.substr(4))); });
}

TEST(OracleTest, Ringmaster) {
  expect_agreement([](Rng& rng) { return cat("ringmaster:", rng.between(1, 6)); },
                   [](std::string_view spec) {
                     return std::make_unique<RingmasterOracle>(number(spec.substr(11)));
                   });
}
TEST(OracleTest, KSync) {
  expect_agreement(
      [](Rng& rng) { return cat("k_sync:", rng.between(1, 5)); },
      [](std::string_view spec) { return std::make_unique<KSyncOracle>(number(spec.substr(7))); });
}
TEST(OracleTest, BackupWorkers) {
  expect_agreement(
      [](Rng& rng) { return cat("backup:", rng.below(4)); },
      [](std::string_view spec) { return std::make_unique<BackupOracle>(number(spec.substr(7))); });
}

template <typename T>
void expect_dssp(std::string_view name) {
  expect_agreement(
      [&](Rng& rng) {
        const std::uint64_t low = rng.below(3);
        return cat(name, ":", low, "-", low + rng.below(6));
      },
      [&](std::string_view spec) {
        const std::string_view low = spec.substr(name.size() + 1, 1);
        return std::make_unique<T>(number(low), number(spec.substr(name.size() + 3)));
      });
}
TEST(OracleTest, DSSP) { expect_dssp<DsspOracle>("dssp"); }
TEST(OracleTest, DSSPLiteral) { expect_dssp<LiteralOracle>("dssp_literal"); }

TEST(OracleTest, ElasticBSP) {
  expect_agreement(
      [](Rng& rng) {
        return cat("elastic_bsp:", rng.between(1, 6), rng.chance(1, 3) ? ",predictor=last" : "",
                   rng.chance(1, 4) ? ",points=paper" : "");
      },
      [](std::string_view spec) {
        return std::make_unique<ElasticOracle>(
            number(spec.substr(12, 1)), spec.find("predictor=last") == std::string_view::npos,
            spec.find("points=paper") != std::string_view::npos);
      });
}

}  // namespace oracle_test
}  // namespace paceline::sync
