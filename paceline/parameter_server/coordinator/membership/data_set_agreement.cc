#include "paceline/parameter_server/coordinator/membership/data_set_agreement.h"

#include <algorithm>
#include <set>
#include <utility>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/core/agreement.h"
#include "paceline/core/alerts.h"
#include "paceline/parameter_server/coordinator/membership/totals.h"
#include "paceline/parameter_server/data_set.h"

namespace paceline::parameter_server {
namespace {

constexpr Duration kRepeatSetNotice = std::chrono::minutes(1);
constexpr const char* kEqualCopies =
    "partitions with one name are copies, so make them equal or give them different names";

std::string quoted_name(const std::string& name) { return cat("'", printable(name), "'"); }

std::string list_of_names(std::span<const std::string> names) {
  constexpr std::size_t kMaxNames = 8;
  const auto shown = names.first(std::min(names.size(), kMaxNames));
  return cat(join_each(shown, ", ", quoted_name), names.size() > kMaxNames ? ", ..." : "");
}

std::optional<std::uint32_t> place_in(const protocol::DataPartitions& set,
                                      const std::string& name) {
  const auto found = std::ranges::find(set.names, name);
  if (found == set.names.end()) return std::nullopt;
  return static_cast<std::uint32_t>(found - set.names.begin());
}

// Fails if a partition of `own` has another size in `other`, which lies at the place `where`.
Status check_sizes(const protocol::OwnPartitions& own, const protocol::DataPartitions& other,
                   const std::string& where) {
  const auto& [sizes, held, names] = own.partitions;
  for (std::size_t p = 0; p < names.size(); ++p) {
    const std::optional<std::uint32_t> place = place_in(other, names[p]);
    if (!place || other.sizes[*place] == sizes[p]) continue;
    return invalid(cat("partition ", quoted_name(names[p]), " has ", sizes[p], " samples on ",
                       printable(own.machine), ", but ", other.sizes[*place], " ", where),
                   own.is_named ? kEqualCopies
                                : "each script of a host needs the same data, for the whole run");
  }
  return {};
}

// Returns the set, with the partitions of `own` as the held ones.
Result<protocol::DataSet> locate(const protocol::OwnPartitions& own, protocol::DataSet whole) {
  protocol::DataPartitions& set = whole.partitions;
  if (set.names.empty()) {
    return invalid("the run has begun without paceline.partitioned()",
                   "use the script with which it began, or start a new run");
  }
  for (const std::string& name : own.partitions.names) {
    const std::optional<std::uint32_t> place = place_in(set, name);
    if (!place) {
      return invalid(cat("the run's training set has no partition ", quoted_name(name),
                         ", but only ", list_of_names(set.names)),
                     "the hosts that start a run define its set, so start a new run whose "
                     "--min-machines or --on includes this host. If its data is one of these "
                     "partitions, name it: paceline.partitioned({NAME: data})");
    }
    set.held.push_back(*place);
  }
  if (auto ok = check_sizes(own, set, "in the run's training set"); !ok) return fail(ok.error());
  for (const protocol::Totals& totals : own.totals) {
    if (auto ok = check_totals(whole.totals, totals); !ok) return fail(ok.error());
  }
  std::ranges::sort(set.held);
  return whole;
}

}  // namespace

void DataSetAgreement::take(WorkerId worker, const protocol::OwnPartitions& own) {
  const auto known = waiting_.find(worker);
  if (known == waiting_.end() || known->second != own) {
    if (waiting_.empty()) {
      waits_since_ = out_.now();
      reminder_ = core::Reminder(out_.now(), kRepeatSetNotice);
    }
    waiting_.erase(worker);
    if (const Status fits = check_against_others(worker, own); !fits)
      return admission_.refuse(worker_node(worker), to_string(fits.error()));
    waiting_[worker] = own;
  }
  answer_if_known();
}

Status DataSetAgreement::check_against_others(WorkerId worker,
                                              const protocol::OwnPartitions& own) const {
  std::set<std::string_view> names(own.partitions.names.begin(), own.partitions.names.end());
  for (const auto& [id, other] : waiting_) {
    const bool may_share =
        (own.is_named && other.is_named) || roster_.machines().share_a_host(worker, id);
    for (const std::string& name : other.partitions.names) {
      if (!may_share && place_in(own.partitions, name)) {
        return invalid(cat("two hosts have a partition ", quoted_name(name),
                           ", because a partition without a name gets that of its host"),
                       "give each host another name with PACELINE_NAME, or name the partitions: "
                       "paceline.partitioned({NAME: data})");
      }
      names.insert(name);
    }
    if (auto ok = check_sizes(own, other.partitions, cat("on ", printable(other.machine))); !ok)
      return ok;
    if (own.totals.empty() != other.totals.empty()) {
      return invalid(cat("only one of the scripts on ", printable(own.machine), " and ",
                         printable(other.machine), " asks for totals"),
                     "use the same script on all hosts");
    }
  }
  if (names.size() <= protocol::kMaxPartitions) return {};
  return invalid(cat("the hosts have more than ", protocol::kMaxPartitions, " partitions"),
                 "combine several of them with torch.utils.data.ConcatDataset");
}

std::uint32_t DataSetAgreement::wanted_hosts() const {
  return std::max(options_.quorum.machines, options_.data_machines);
}

// A host that still starts is awaited even beyond --min-machines, because it could not add its data
// later.
DataSetAgreement::Attendance DataSetAgreement::attendance() const {
  Attendance found;
  for (const core::Machine& machine : roster_.machines().all()) {
    if (!machine.is_present) continue;
    const std::size_t late_before = found.late.size();
    bool has_stated = machine.workers == 0;
    std::vector<std::string> ended;
    for (std::uint32_t w = 0; w < machine.workers; ++w) {
      const WorkerId id{machine.first_worker + w};
      has_stated = has_stated || waiting_.contains(id);
      if (waiting_.contains(id)) continue;
      (roster_.has_ended(id) ? ended : found.late).push_back(name_of(stats_, id));
    }
    if (has_stated) found.ended.insert(found.ended.end(), ended.begin(), ended.end());
    if (has_stated && found.late.size() == late_before) ++found.hosts;
  }
  return found;
}

// Returns null while the set is unknown, and a set without partitions if the run has none.
std::optional<Result<protocol::DataSet>> DataSetAgreement::find_set() const {
  const core::RunHistory& history = options_.history;
  if (roster_.has_model()) return parse_data_set(roster_.inputs());
  if (!stats_.model.data_set.partitions.names.empty()) return stats_.model.data_set;
  if (history.resume) return parse_data_set(history.resume->inputs);
  if (has_trained()) return std::nullopt;

  const auto [hosts, late, ended] = attendance();
  if (hosts < wanted_hosts() || !late.empty() || !ended.empty()) return std::nullopt;
  return union_of_waiting();
}

// The totals are added in the order of the partitions' names, so their rounding never varies.
Result<protocol::DataSet> DataSetAgreement::union_of_waiting() const {
  std::map<std::string, std::pair<const protocol::OwnPartitions*, std::size_t>> first_copies;
  for (const auto& [worker, own] : waiting_) {
    for (std::size_t p = 0; p < own.partitions.names.size(); ++p)
      first_copies.try_emplace(own.partitions.names[p], &own, p);
  }
  protocol::DataSet set;
  for (const auto& [name, copy] : first_copies) {
    const auto [own, place] = copy;
    set.partitions.names.push_back(name);
    set.partitions.sizes.push_back(own->partitions.sizes[place]);
    if (own->totals.empty()) continue;
    if (auto ok = add_totals(set.totals, own->totals[place]); !ok) return fail(ok.error());
  }
  return set;
}

void DataSetAgreement::answer_if_known() {
  const auto set = is_waiting() ? find_set() : std::nullopt;
  if (!set) return;
  const bool is_new =
      stats_.model.data_set.partitions.names.empty() && !options_.history.resume && !has_trained();
  if (is_new) note_sole_holders();
  if (*set) stats_.model.data_set = **set;
  for (const auto& [worker, own] : std::exchange(waiting_, {})) {
    if (const auto located = *set ? locate(own, **set) : *set) {
      out_.send(worker_node(worker), *located);
    } else {
      admission_.refuse(worker_node(worker), to_string(located.error()));
    }
  }
}

void DataSetAgreement::note_sole_holders() {
  std::map<std::string_view, std::vector<WorkerId>> holders;
  for (const auto& [worker, own] : waiting_) {
    for (const std::string& name : own.partitions.names) holders[name].push_back(worker);
  }
  for (const auto& [name, workers] : holders) {
    const auto is_on_same_host = [&, first = workers.front()](WorkerId other) {
      return roster_.machines().share_a_host(first, other);
    };
    if (std::ranges::all_of(workers, is_on_same_host))
      sole_holders_.insert(workers.begin(), workers.end());
  }
}

Status DataSetAgreement::check(const protocol::StepFacts& facts) {
  if (!first_facts_) first_facts_ = facts;
  return core::check_agreement(facts, *first_facts_);
}

std::optional<core::Stop> DataSetAgreement::tick() {
  answer_if_known();
  if (!is_waiting()) return std::nullopt;
  const auto [hosts, late, ended] = attendance();
  if (!ended.empty() && !has_trained()) {
    return core::Stop{ExitCode::Failed, cat(join(ended),
                                            " has ended before it stated its partitions, so "
                                            "the training set might lack some data")};
  }
  const std::uint32_t wanted = wanted_hosts();
  const std::string state = cat(hosts, " of ", std::max(hosts, wanted), " hosts have",
                                late.empty() ? "" : cat("; still starting: ", join(late)));
  const Duration left = options_.quorum.timeout - (out_.now() - waits_since_);
  if (left <= Duration{}) {
    return core::Stop{ExitCode::Failed, cat("not all hosts have stated their partitions within ",
                                            seconds_text(options_.quorum.timeout), " (", state,
                                            "). Start the other hosts, name fewer with --on or "
                                            "--min-machines, or wait longer with --set "
                                            "cluster.join_timeout=SECONDS")};
  }
  const bool is_news = hosts < wanted && std::exchange(reported_hosts_, hosts) != hosts;
  if (is_news || reminder_.is_due(out_.now())) {
    out_.log(core::Level::Warning, cat("waiting up to ", fixed(to_seconds(left), 0),
                                       " s for the hosts to state their partitions (", state, ")"));
  }
  return std::nullopt;
}

}  // namespace paceline::parameter_server
