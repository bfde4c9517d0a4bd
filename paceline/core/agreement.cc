#include "paceline/core/agreement.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"

namespace paceline::core {
namespace {

using protocol::Fact;
using protocol::Profile;

// Most differences of one topic that a message names.
constexpr std::size_t kNamedReasons = 2;
constexpr std::size_t kNamedWarnings = 6;
constexpr std::size_t kLongestValue = 120;  // bytes

constexpr std::string_view kSameScript =
    "start the same script with the same arguments and data on all machines";
constexpr std::string_view kSameCode = "copy the code with which the first machine began the run";

// A peer's text must not control the user's terminal.
std::string shown(std::string_view text) {
  std::string result(text.substr(0, kLongestValue));
  std::ranges::replace_if(
      result, [](unsigned char c) { return c < 0x20 || c >= 0x7f; }, '?');
  return result;
}

bool agree(const Fact& own, const Fact& first) {
  if (own.numbers.empty() || first.numbers.empty()) return own.value == first.value;
  if (own.numbers.size() != first.numbers.size()) return false;
  long double distance = 0;  // hypot() of doubles needs a newer glibc than Rocky 9 has.
  long double norm = 0;
  for (std::size_t i = 0; i < own.numbers.size(); ++i) {
    distance = std::hypot(distance, own.numbers[i] - first.numbers[i]);
    norm = std::hypot(norm, first.numbers[i]);
  }
  return distance <= first.tolerance * norm;
}

// A fact of a sample or a file has only numbers, which no message may show.
std::string difference_text(const Fact& own, const Fact& first, const std::string& machine) {
  if (first.value.empty())
    return cat(shown(own.name), " is not the same on ", shown(machine), " as on the first machine");
  return cat(shown(own.name), " is ", shown(own.value), " on ", shown(machine), ", but ",
             shown(first.value), " on the first machine");
}

struct Differences {
  std::string text;    // Empty if the machines agree.
  std::string option;  // The option that accepts all differences.
  std::vector<std::string> topics;
};

Differences compare(const Profile& own, const Profile& first, bool are_decisive) {
  std::set<std::string_view> topics(kTopics.begin(), kTopics.end());
  for (const Profile* profile : {&own, &first}) {
    for (const std::string& topic : profile->accepted) topics.erase(topic);
  }
  std::map<std::string_view, const Fact*> by_name;
  for (const Fact& fact : first.facts) by_name.emplace(fact.name, &fact);

  std::map<std::string, std::size_t> counts;  // By topic.
  std::set<std::pair<std::string_view, std::string_view>> values;
  std::vector<std::string> sentences;
  for (const Fact& fact : own.facts) {
    const auto found = by_name.find(fact.name);
    if (found == by_name.end() || !topics.contains(fact.topic)) continue;
    const Fact& other = *found->second;
    if (other.is_decisive != are_decisive || agree(fact, other)) continue;
    // One argument of a script often shows in several facts.
    const bool is_new = other.value.empty() || values.emplace(fact.value, other.value).second;
    if (!is_new && are_decisive && counts.contains(fact.topic)) continue;
    if (++counts[fact.topic] > (are_decisive ? kNamedReasons : kNamedWarnings)) continue;
    sentences.push_back(difference_text(fact, other, own.machine));
  }
  std::vector<std::string> names;
  std::size_t all = 0;
  for (const auto& [topic, count] : counts) {
    names.push_back(topic);
    all += count;
  }
  if (all > sentences.size()) sentences.push_back(cat(all - sentences.size(), " more differ"));
  return {join(sentences, "; "), cat("--accept-difference ", join(names, ",")), names};
}

tl::unexpected<Error> differs(std::string what, std::string_view fix = kSameScript) {
  return fail(Code::InvalidArgument, std::move(what), std::string(fix));
}

template <typename Request>
Status check(const Request& own, const Request& first) {
  const auto [mine, theirs] = std::ranges::mismatch(own.tensors, first.tensors);
  if (mine != own.tensors.end() && theirs != first.tensors.end()) {
    return differs(cat("its model has '", shown(mine->name), "' of ", mine->size(),
                       " numbers where the run's has '", shown(theirs->name), "' of ",
                       theirs->size()));
  }
  if (own.tensors.size() != first.tensors.size()) {
    return differs(cat("its model has ", own.tensors.size(), " tensors, the run's has ",
                       first.tensors.size()));
  }
  if (own.untrained != first.untrained) {
    return differs("the part of its model that is not trained is not the same as in the run",
                   "load the same weights on all machines, with the same dtype and quantization");
  }
  const Differences found = compare(own.profile, first.profile, true);
  if (found.text.empty()) return {};
  if (found.topics.size() == 1 && found.topics.front() == "data" &&
      own.profile.machine == first.profile.machine) {
    return differs("two workers on one machine have different training data",
                   "the script probably splits or shuffles its data without a seed. Set one, as in "
                   "train_test_split(0.2, seed=0). "
                   "If each worker should have its own data, add --accept-difference data");
  }
  const std::string_view fix =
      std::ranges::count(found.topics, "code") > 0 ? kSameCode : kSameScript;
  return differs(found.text, cat(fix, ". If you want the difference, add ", found.option));
}

}  // namespace

Status check_agreement(const protocol::Join& own, const protocol::Join& first) {
  if (own.inputs != first.inputs) {
    return differs(
        cat("its inputs are '", shown(own.inputs), "', the run's are '", shown(first.inputs), "'"),
        "start the same worker program with the same data on all machines");
  }
  return check(own, first);
}

Status check_agreement(const protocol::Enroll& own, const protocol::Enroll& first) {
  const bool splits_alike = own.must_split == first.must_split &&
                            (own.least == own.units) == (first.least == first.units);
  if (!splits_alike || own.local_steps != first.local_steps) {
    return differs(
        "its script asks for other split batches or local steps than the run's first one",
        std::string(kSameScript));
  }
  return check(own, first);
}

void note_profile(RunStats& stats, Outbox& out, WorkerId worker, const Profile& own,
                  const Profile& first) {
  stats.workers[worker.value].machine = shown(own.machine);
  const Differences found = compare(own, first, false);
  if (found.text.empty()) return;
  std::string text = cat(found.text, ". The run goes on, but the result may be wrong. Make the ",
                         "machines alike, or add ", found.option);
  // A machine may have many workers, and each of them may join many times.
  if (std::ranges::find(stats.alerts, text, &Alert::text) != stats.alerts.end()) return;
  raise_alert(stats, out, AlertKind::Difference, worker, std::move(text));
}

}  // namespace paceline::core
