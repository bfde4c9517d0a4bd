#include "paceline/sync/contract.h"

#include <algorithm>
#include <limits>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/sync/random_events.h"
#include "paceline/sync/transcript.h"

namespace paceline::sync {
namespace {

constexpr std::uint32_t kMaxWorkers = 5;
constexpr std::size_t kConversation = 80;  // events

using Make = std::function<std::unique_ptr<PolicyBase>()>;

// Sends each event to a policy and to a twin, and checks that both decide the same.
class Conversation {
 public:
  explicit Conversation(const Make& make) : policy_(make()), twin_(make()) {}

  Status say(const Event& event) {
    const PolicyBase::Answer answer = policy_->try_step(event);
    text_ += exchange_text(to_string(event), answer.decision);
    if (!answer.status) return answer.status;
    if (Status progress = policy_->check_progress(); !progress) return progress;
    const Decision again = twin_->try_step(event).decision;
    if (again == answer.decision) return {};
    return invalid(
        cat("the same events give another decision: '", to_string(again), "', ", again.reason));
  }

  const PolicyBase& policy() const { return *policy_; }
  const std::string& text() const { return text_; }

 private:
  std::unique_ptr<PolicyBase> policy_;
  std::unique_ptr<PolicyBase> twin_;
  std::string text_;
};

// Checks that every worker makes progress after the events. Released workers push and cancelled
// workers rejoin until every worker has pushed twice. Each round begins with a different worker, so
// that no worker is always last.
Status everybody_gets_on(Conversation& conversation, Time now) {
  constexpr std::size_t kRounds = 400;
  std::vector<std::pair<WorkerId, Step>> pushes;
  for (WorkerId id{0}; id.value < kMaxWorkers; ++id.value) {
    const PolicyBase::Worker* const worker = conversation.policy().find(id);
    if (worker != nullptr && worker->in) pushes.emplace_back(id, 0);
  }
  const auto slowest = [&] {
    return std::ranges::min_element(pushes, {}, [](const auto& p) { return p.second; });
  };
  for (std::size_t round = 0; round < kRounds; ++round) {
    if (pushes.empty() || slowest()->second >= 2) return {};
    now += Duration{10};
    for (std::size_t i = 0; i < pushes.size(); ++i) {
      auto& [id, count] = pushes[(round + i) % pushes.size()];
      const PolicyBase::Worker& worker = *conversation.policy().find(id);
      if (worker.in && !worker.released) continue;
      Event event{now, Joined{id}};
      // The incarnation is higher than all earlier ones, so the push always counts as new.
      if (worker.in) event.what = Pushed{{id, 1'000'000, count++}};
      if (Status said = conversation.say(event); !said) return said;
    }
  }
  return invalid(cat("worker ", slowest()->first, " makes no progress: ", slowest()->second,
                     " pushes while all that may go on pushed ", kRounds, " times"));
}

struct Breach {
  Error error;
  std::string text;
  std::vector<Event> events;
};

// Replays the events and returns the breach, if any. With `gets_on`, it then also runs
// everybody_gets_on().
std::optional<Breach> replay(const Make& make, std::vector<Event> events, bool gets_on) {
  Conversation conversation(make);
  Time now{};
  for (std::size_t i = 0; i < events.size(); ++i) {
    now = std::max(now, events[i].now);
    if (const Status said = conversation.say(events[i]); !said) {
      events.resize(i + 1);
      return Breach{said.error(), conversation.text(), std::move(events)};
    }
  }
  if (!gets_on) return std::nullopt;
  const std::size_t before = conversation.text().size();
  const Status got_on = everybody_gets_on(conversation, now);
  if (got_on) return std::nullopt;
  // The rounds are long and all alike, so the error shows only their beginning.
  constexpr std::size_t kShown = 400;
  std::string text = conversation.text();
  if (text.size() > before + kShown) {
    text.resize(text.find('\n', before + kShown) + 1);
    text += "and so on\n";
  }
  return Breach{got_on.error(), std::move(text), std::move(events)};
}

// Simplifies the events. It sets all times to 0, makes every leave final, and renumbers workers and
// steps in order of appearance.
std::vector<Event> plain(std::vector<Event> events) {
  std::map<WorkerId, std::pair<WorkerId, Step>> seen;  // old id -> new id and next step
  const auto rename = [&](WorkerId& worker) -> Step& {
    const WorkerId next{static_cast<std::uint32_t>(seen.size())};
    auto& [name, step] = seen.try_emplace(worker, next, 0).first->second;
    worker = name;
    return step;
  };
  for (Event& event : events) {
    event.now = Time{};
    if (auto* pushed = std::get_if<Pushed>(&event.what)) {
      const Step step = rename(pushed->push.worker)++;
      pushed->push = {pushed->push.worker, 1, step};
    } else if (auto* joined = std::get_if<Joined>(&event.what)) {
      rename(joined->worker);
    } else if (auto* left = std::get_if<Left>(&event.what)) {
      rename(left->worker);
      left->may_return = false;
    }
  }
  return events;
}

// Removes one event after the other as long as the contract stays broken.
Breach shortest(const Make& make, Breach found, bool gets_on) {
  const auto is_broken_by = [&](std::vector<Event> events) {
    std::optional<Breach> still = replay(make, std::move(events), gets_on);
    if (still) found = *std::move(still);
    return still.has_value();
  };
  for (bool is_shorter = true; is_shorter;) {
    is_shorter = false;
    for (std::size_t i = found.events.size(); i-- > 0;) {
      if (i >= found.events.size()) continue;
      std::vector<Event> fewer = found.events;
      fewer.erase(fewer.begin() + static_cast<std::ptrdiff_t>(i));
      is_shorter |= is_broken_by(std::move(fewer));
    }
    is_broken_by(plain(found.events));
  }
  return found;
}

// Returns an extreme time. The maximum appears only in late events, because time cannot advance
// after it.
Time hostile_time(Rng& rng, std::size_t number) {
  const auto i = static_cast<std::int64_t>(number);
  const std::int64_t times[] = {std::numeric_limits<std::int64_t>::min(), 0, i, i << 55,
                                std::numeric_limits<std::int64_t>::max()};
  return Time{times[rng.below(number < 60 ? 4 : 5)]};
}

// Selects how a random conversation in talk() ends: all workers leave, or all must make progress.
// With hostile times it ends at once, because a policy then has no pace to plan by. talk() returns
// nothing if the policy kept the contract.
enum class End { AllLeave, AllGetOn, Hostile };
std::optional<Breach> talk(const Make& make, Rng rng, std::uint32_t workers, std::size_t length,
                           End end) {
  Conversation conversation(make);
  RandomEvents source(rng.stream("events"), workers, conversation.policy());
  Rng times = rng.stream("times");
  std::vector<Event> events;
  Status kept;
  const auto say = [&](const Event& event) {
    events.push_back(event);
    kept = conversation.say(event);
  };
  for (std::size_t i = 0; i < length && kept; ++i) {
    Event event = source.next();
    if (end == End::Hostile) event.now = hostile_time(times, i);
    say(event);
  }
  const Time now = events.empty() ? Time{} : std::ranges::max(events, {}, &Event::now).now;
  for (std::uint32_t i = 0; end == End::AllLeave && i < 2 * workers && kept; ++i) {
    say({now, Left{WorkerId{i % workers}, i < workers && rng.chance(1, 2)}});
  }
  const bool gets_on = kept && end == End::AllGetOn;
  if (gets_on) kept = everybody_gets_on(conversation, now);
  if (kept) return std::nullopt;
  return shortest(make, {kept.error(), conversation.text(), std::move(events)}, gets_on);
}

}  // namespace

Status check_contract(const Make& make, std::uint64_t seed, std::size_t events) {
  if (make()->spec().empty()) {
    return invalid("a policy has a spelling, its spec(); this one's is empty");
  }
  const Rng rng = Rng(seed).stream("contract");
  for (std::size_t i = 0; i * kConversation < events; ++i) {
    const End end = i % 7 == 6 ? End::Hostile : i % 3 == 2 ? End::AllLeave : End::AllGetOn;
    const std::optional<Breach> breach =
        talk(make, rng.stream("conversation", i), static_cast<std::uint32_t>(1 + i % kMaxWorkers),
             std::min(kConversation, events - i * kConversation), end);
    if (breach) {
      return fail(breach->error.code,
                  cat("policy '", make()->spec(), "' breaks the contract: ", breach->error.what,
                      "\n", breach->text),
                  "paceline/sync/contract.h lists the invariants of every policy");
    }
  }
  return {};
}

}  // namespace paceline::sync
