#include "paceline/core/agreement.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <set>
#include <span>
#include <string>
#include <tuple>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"
#include "paceline/core/verdict.h"

namespace paceline::core {
namespace {

using protocol::Fact;
using protocol::Profile;

// Maximum number of differences of one topic that a message names.
constexpr std::size_t kNamedReasons = 2;
constexpr std::size_t kNamedWarnings = 6;
constexpr std::size_t kLongestValue = 120;  // bytes
constexpr std::size_t kMaxEdits = 16;

constexpr std::string_view kSameScript =
    "start the same script with the same arguments and data on all machines";
constexpr std::string_view kSameCode = "copy the code with which the first machine began the run";
constexpr std::string_view kSameWeights =
    "load the same weights on all machines, with the same dtype and quantization. If the script "
    "draws them at random, set a seed";
constexpr std::string_view kFrozenChecksum = "the checksum of the frozen weights";

// A peer's text must not control the user's terminal.
std::string shown(std::string_view text) {
  std::string result(text.substr(0, kLongestValue));
  std::ranges::replace_if(
      result, [](unsigned char c) { return c < 0x20 || c >= 0x7f; }, '?');
  return result;
}

// Its value has the tensor's dtype and shape, and its numbers are a projection of the tensor.
bool is_frozen_tensor(const Fact& fact) {
  return fact.topic == "model" && fact.name != kFrozenChecksum;
}

bool are_close(const Fact& own, const Fact& first, double tolerance) {
  if (own.numbers.size() != first.numbers.size()) return false;
  long double distance = 0;  // hypot() of doubles needs a newer glibc than Rocky 9 has.
  long double norm = 0;
  for (std::size_t i = 0; i < own.numbers.size(); ++i) {
    distance = std::hypot(distance, own.numbers[i] - first.numbers[i]);
    norm = std::hypot(norm, first.numbers[i]);
  }
  return distance <= tolerance * norm;
}

bool agree(const Fact& own, const Fact& first) {
  if (own.numbers.empty() || first.numbers.empty()) return own.value == first.value;
  if (is_frozen_tensor(first) && own.value != first.value) return false;
  return are_close(own, first, first.tolerance);
}

// A Mismatch is a fact with two values. `first` belongs to the first machine or to a checkpoint.
struct Mismatch {
  Fact own;
  Fact first;
};

Fact absent(const Fact& fact) {
  return {.topic = fact.topic, .name = fact.name, .value = "absent"};
}

// Pairs the facts that both sides state. A frozen tensor also counts if only one side has it.
std::vector<Mismatch> pair_facts(std::span<const Fact> own, std::span<const Fact> first) {
  std::map<std::string_view, const Fact*> by_name;
  for (const Fact& fact : first) by_name.emplace(fact.name, &fact);
  std::set<std::string_view> own_names;
  std::vector<Mismatch> all;
  for (const Fact& fact : own) {
    const auto found = by_name.find(fact.name);
    if (std::ranges::count(kTopics, fact.topic) == 0) continue;
    own_names.insert(fact.name);
    if (found != by_name.end()) {
      all.push_back({fact, *found->second});
    } else if (is_frozen_tensor(fact)) {
      all.push_back({fact, absent(fact)});
    }
  }
  for (const Fact& fact : first) {
    if (is_frozen_tensor(fact) && !own_names.contains(fact.name))
      all.push_back({absent(fact), fact});
  }
  return all;
}

// An equal checksum settles that the frozen weights agree. Otherwise their tensors decide, because
// one last bit changes the checksum.
std::vector<Mismatch> mismatches(std::span<const Fact> own, std::span<const Fact> first) {
  std::vector<Mismatch> all = pair_facts(own, first);
  const bool has_same_bits = std::ranges::any_of(all, [](const Mismatch& one) {
    return one.own.name == kFrozenChecksum && agree(one.own, one.first);
  });
  const bool has_tensors = std::ranges::any_of(all, is_frozen_tensor, &Mismatch::own);
  std::erase_if(all, [&](const Mismatch& one) {
    if (is_frozen_tensor(one.own) && has_same_bits) return true;
    return (one.own.name == kFrozenChecksum && has_tensors) || agree(one.own, one.first);
  });
  return all;
}

bool accepts(const Profile& profile, const std::string& topic) {
  return std::ranges::count(profile.accepted, topic) > 0;
}

// The words that follow the two values of a mismatch, such as "on laptop".
struct Sides {
  std::string own = "now";
  std::string first = "in the checkpoint";
};

// A very light fine-tuning looks like rounding, so the user hears what the run has accepted.
void note_rounding(RunStats& stats, Outbox& out, std::span<const Fact> own,
                   std::span<const Fact> first, const Sides& sides) {
  constexpr double kProjectionError = 1e-5;  // Two devices add up a projection in different orders.
  for (const auto& [mine, theirs] : pair_facts(own, first)) {
    if (!is_frozen_tensor(mine) || !agree(mine, theirs) ||
        are_close(mine, theirs, kProjectionError))
      continue;
    const std::string text =
        cat(shown(mine.name), " is not quite the same ", sides.own, " as ", sides.first);
    add_reason(stats.lockstep ? stats.lockstep->differences : stats.pushes.differences,
               {"rounding", text});
    return out.log(Level::Warning, cat(text, ". Rounding can explain that, so the run goes on"));
  }
}

// A fact of a sample or a file has only numbers, which no message may show.
std::string difference_text(const Fact& own, const Fact& first, const Sides& sides) {
  if (first.value.empty() || first.value == own.value)
    return cat(shown(own.name), " is not the same ", sides.own, " as ", sides.first);
  return cat(shown(own.name), " is ", shown(own.value), " ", sides.own, ", but ",
             shown(first.value), " ", sides.first);
}

struct Differences {
  std::string text;    // Empty if the machines agree.
  std::string option;  // The option that accepts all differences.
  std::vector<std::string> topics;
};

// Names at most `max_per_topic` mismatches of each topic.
Differences describe(std::span<const Mismatch> found, const Sides& sides,
                     std::size_t max_per_topic) {
  std::map<std::string, std::size_t> counts;  // By topic.
  std::set<std::tuple<std::string, std::string, std::string, std::vector<double>>> values;
  std::vector<std::string> sentences;
  for (const auto& [own, first] : found) {
    // One argument of a script often shows in several facts.
    const auto numbers = first.value.empty() ? own.numbers : std::vector<double>();
    const bool is_new = values.emplace(own.topic, own.value, first.value, numbers).second;
    if (!is_new && own.topic != "versions" && own.topic != "model") continue;
    if (++counts[own.topic] <= max_per_topic)
      sentences.push_back(difference_text(own, first, sides));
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

Sides sides_of(const Profile& own) {
  return {cat("on ", shown(own.machine)), "on the first machine"};
}

// Describes the decisive or the doubtful mismatches that neither machine accepts.
Differences unaccepted(std::vector<Mismatch> found, const Profile& own, const Profile& first,
                       bool are_decisive, const Sides& sides) {
  std::erase_if(found, [&](const Mismatch& one) {
    return one.first.is_decisive != are_decisive || accepts(own, one.own.topic) ||
           accepts(first, one.own.topic);
  });
  return describe(found, sides, are_decisive ? kNamedReasons : kNamedWarnings);
}

// A checkpoint has the state of the optimizer and the schedulers. That state would overwrite an
// edit of their settings, unless both scripts have called the fact editable.
bool is_ignored_edit(const Mismatch& one) {
  const bool is_setting = one.own.topic == "optimizer" || one.own.topic == "schedule";
  return is_setting && !(one.own.is_editable && one.first.is_editable);
}

bool needs_consent(const Mismatch& one) {
  return one.first.is_decisive && (one.own.topic == "data" || one.own.topic == "model");
}

// Other code or versions may train alike, and only the user can tell.
bool changes_training(const Mismatch& one) {
  return one.first.is_decisive && one.own.topic != "code";
}

// Returns false if the run knows the edit. A later coordinator may read the same checkpoint again.
bool add_edit(RunStats& stats, const Difference& edit) {
  if (std::ranges::count(stats.edits, edit) > 0) return false;
  if (stats.edits.size() >= kMaxEdits) stats.edits.erase(stats.edits.begin() + kMaxEdits / 2);
  stats.edits.push_back(edit);
  return true;
}

tl::unexpected<Error> differs(std::string what, std::string_view fix = kSameScript) {
  return invalid(std::move(what), std::string(fix));
}

// Returns the refusal of a script whose only difference is its data.
Status refuse_data(const Differences& found, const Profile& own, const Profile& first,
                   bool is_partitioned) {
  if (is_partitioned) {
    return differs(found.text,
                   "partitions with one name must be equal copies, so a random split needs a seed. "
                   "All hosts need the same classes, buffers and class weights. Derive them from "
                   "all data, with paceline.partitioned(data, totals=f), and set a seed for random "
                   "ones. For an ImageFolder, create all class "
                   "folders on each host, and pass allow_empty=True");
  }
  if (own.machine == first.machine) {
    return differs("two workers on one machine have different training data",
                   "the script probably splits or shuffles its data without a seed. Set one, as in "
                   "train_test_split(0.2, seed=0). "
                   "If each worker should have its own data, add --accept-difference data");
  }
  return differs(found.text,
                 cat("if each host has its own data, write train_set = "
                     "paceline.partitioned(train_set), and run with --sync bsp. Otherwise ",
                     kSameScript, ". To train with the difference anyway, add ", found.option));
}

template <typename Request>
Status check(const Request& own, const Request& first, bool is_partitioned = false) {
  const auto [mine, theirs] = std::ranges::mismatch(own.tensors, first.tensors);
  if (mine != own.tensors.end() && theirs != first.tensors.end()) {
    return differs(cat("its model has '", shown(mine->name), "' of ", mine->size(),
                       " values where the run's has '", shown(theirs->name), "' of ",
                       theirs->size()));
  }
  if (own.tensors.size() != first.tensors.size()) {
    return differs(cat("its model has ", own.tensors.size(), " tensors, the run's has ",
                       first.tensors.size()));
  }
  const std::vector<Mismatch> all =
      mismatches(facts_of(own.profile, own.untrained), facts_of(first.profile, first.untrained));
  Sides sides = sides_of(own.profile);
  if (is_partitioned) sides.first = "on an earlier host";  // See add_data_facts().
  const Differences found = unaccepted(all, own.profile, first.profile, true, sides);
  if (found.text.empty()) return {};
  // The schedule follows from the length of the data.
  const auto is_about_data = [](const std::string& topic) {
    return topic == "data" || topic == "schedule";
  };
  if (found.topics.front() == "data" && std::ranges::all_of(found.topics, is_about_data)) {
    return refuse_data(found, own.profile, first.profile, is_partitioned);
  }
  const std::string_view fix = std::ranges::count(found.topics, "code") > 0    ? kSameCode
                               : std::ranges::count(found.topics, "model") > 0 ? kSameWeights
                                                                               : kSameScript;
  return differs(found.text, cat(fix, ". If you want the difference, add ", found.option));
}

// A machine may have many workers, and each of them may join many times.
void alert_once(RunStats& stats, Outbox& out, WorkerId worker, std::string text,
                std::string fix = {}) {
  if (std::ranges::find(stats.alerts, text, &Alert::text) != stats.alerts.end()) return;
  raise_alert(stats, out, AlertKind::Difference, worker, std::move(text), std::move(fix));
}

// The verdict changes even if the worker stays idle, because the model then lacks its data.
void note_other_data(RunStats& stats, Outbox& out, WorkerId worker, const std::string& text) {
  constexpr std::size_t kLongestReason = 1000;  // bytes
  auto& reasons = stats.lockstep ? stats.lockstep->differences : stats.pushes.differences;
  const auto known = std::ranges::find(reasons, "data", &Difference::kind);
  if (known == reasons.end()) {
    add_reason(reasons, {"data", text});
  } else if (known->text.find(text) == std::string::npos && known->text.size() < kLongestReason) {
    known->text += cat("; ", text);
  }
  alert_once(stats, out, worker,
             cat(text,
                 ". Each worker trains only its share of each epoch, so some samples may "
                 "never be trained"),
             "To train all samples, copy all data to each machine");
}

// Without a shared loader, a script states no fact about its data. The user's word decides then.
void note_accepted_data(RunStats& stats, Outbox& out, WorkerId worker, const Profile& own,
                        const Profile& first) {
  const auto is_data = [](const Mismatch& one) { return one.own.topic == "data"; };
  const bool is_compared = std::ranges::any_of(pair_facts(own.facts, first.facts), is_data);
  const bool is_different = std::ranges::any_of(mismatches(own.facts, first.facts), is_data);
  const std::string name = shown(own.machine);
  if (own.machine == first.machine) {
    if (is_different)
      note_other_data(stats, out, worker, cat("the workers on ", name, " have different data"));
  } else if (is_different) {
    note_other_data(stats, out, worker, cat(name, " has other data than ", shown(first.machine)));
  } else if (!is_compared) {
    note_other_data(stats, out, worker,
                    cat(name, " has its own data, according to --accept-difference"));
  } else {
    add_reason(stats.lockstep ? stats.lockstep->unchecked : stats.pushes.unchecked,
               {"data", cat(name,
                            " may have other data, according to --accept-difference. The "
                            "samples that the run has compared are equal")});
  }
}

}  // namespace

Status check_inputs(const protocol::Join& own, const std::string& of_run) {
  const std::string inputs(own.inputs.begin(), own.inputs.end());
  if (inputs == of_run) return {};
  if (std::max(inputs.size(), of_run.size()) > kLongestValue) {
    return differs("its data set differs from the run's",
                   "use the data and the worker program that the run began with. A folder of "
                   "partitions needs the run's manifest.json");
  }
  return differs(cat("its data differs from the run's: it has '", shown(inputs),
                     "', and the run has '", shown(of_run), "'"),
                 "use the data and the worker program that the run began with");
}

Status check_agreement(const protocol::Join& own, const protocol::Join& first) {
  if (auto ok = check_inputs(own, {first.inputs.begin(), first.inputs.end()}); !ok) return ok;
  return check(own, first, !own.inputs.empty());
}

Status check_agreement(const protocol::Enroll& own, const protocol::Enroll& first) {
  const bool splits_alike =
      own.must_split == first.must_split &&
      (own.min_part == own.global_batch) == (first.min_part == first.global_batch);
  if (!splits_alike) {
    return differs("its script asks for other split batches than the run's first one",
                   std::string(kSameScript));
  }
  return check(own, first);
}

Status check_agreement(const protocol::StepFacts& own, const protocol::StepFacts& first) {
  const Differences found = unaccepted(
      mismatches(own.profile.facts, first.profile.facts), own.profile, first.profile, true,
      {cat("on ", shown(own.profile.machine)), cat("on ", shown(first.profile.machine))});
  return found.text.empty() ? Status{} : refuse_data(found, own.profile, first.profile, true);
}

void note_profile(RunStats& stats, Outbox& out, WorkerId worker, const Profile& own,
                  const Profile& first) {
  stats.workers[worker.value].machine = shown(own.machine);
  if (accepts(own, "data") || accepts(first, "data"))
    note_accepted_data(stats, out, worker, own, first);
  std::vector<Mismatch> all = mismatches(own.facts, first.facts);
  if (const Differences found = unaccepted(all, own, first, false, sides_of(own));
      !found.text.empty()) {
    alert_once(stats, out, worker,
               cat(found.text, ". The run goes on, but the result may be wrong"),
               cat("Make the machines alike, or add ", found.option));
  }
  std::erase_if(all, [](const Mismatch& one) { return !is_frozen_tensor(one.own); });
  if (all.empty()) return note_rounding(stats, out, own.facts, first.facts, sides_of(own));
  // The user may have meant --accept-difference for a resume, and forgotten this machine.
  alert_once(stats, out, worker,
             cat(describe(all, sides_of(own), kNamedReasons).text,
                 ". The run goes on, but the workers train different models"));
}

void add_data_facts(Profile& first, std::span<const Fact> other) {
  constexpr std::size_t kMaxFacts = 1U << 14U;
  std::set<std::string> known;
  for (const Fact& fact : first.facts) known.insert(fact.name);
  for (const Fact& fact : other) {
    if (fact.topic == "data" && first.facts.size() < kMaxFacts && known.insert(fact.name).second)
      first.facts.push_back(fact);
  }
}

std::vector<Fact> facts_of(const Profile& profile, const std::string& untrained) {
  constexpr std::size_t kDigits = 16;
  std::vector<Fact> facts = profile.facts;
  facts.push_back({.topic = "model",
                   .name = std::string(kFrozenChecksum),
                   .value = untrained.empty() ? "none" : untrained.substr(0, kDigits)});
  return facts;
}

Status check_resume(const Checkpoint& checkpoint, const Profile& own,
                    const std::string& untrained) {
  std::vector<Mismatch> others;
  std::vector<Mismatch> ignored;
  for (const Mismatch& one : mismatches(facts_of(own, untrained), checkpoint.facts)) {
    if (needs_consent(one) && !accepts(own, one.own.topic)) others.push_back(one);
    if (is_ignored_edit(one)) ignored.push_back(one);
  }
  if (!others.empty()) {
    const Differences found = describe(others, {}, kNamedReasons);
    return differs(found.text, cat("resume with the data and the base model of the checkpoint. "
                                   "If you want the difference, add ",
                                   found.option));
  }
  if (ignored.empty()) return {};
  return differs(cat(describe(ignored, {}, kNamedReasons).text,
                     ". This edit cannot take effect in a resumed run"),
                 "undo the edit, or start a new run whose script loads the weights");
}

void note_edits(RunStats& stats, Outbox& out, const Checkpoint& checkpoint, const Profile& own,
                const std::string& untrained) {
  for (const Difference& earlier : checkpoint.edits) add_edit(stats, earlier);
  std::map<std::string, std::vector<Mismatch>> by_topic;
  for (const Mismatch& one : mismatches(facts_of(own, untrained), checkpoint.facts))
    by_topic[one.own.topic].push_back(one);
  if (!by_topic.contains("model")) note_rounding(stats, out, own.facts, checkpoint.facts, {});
  for (const auto& [topic, found] : by_topic) {
    const std::string text = describe(found, {}, kNamedReasons).text;
    const Difference edit{std::ranges::any_of(found, changes_training) ? kEdit : kUncheckedEdit,
                          cat("edited after ", checkpoint.position_text(), ": ", text)};
    if (add_edit(stats, edit))
      out.log(Level::Warning, cat(text, ". The run goes on with this change"));
  }
}

}  // namespace paceline::core
