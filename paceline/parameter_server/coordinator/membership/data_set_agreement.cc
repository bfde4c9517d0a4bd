#include "paceline/parameter_server/coordinator/membership/data_set_agreement.h"

#include <algorithm>
#include <set>
#include <utility>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/core/alerts.h"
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
Result<protocol::DataPartitions> locate(const protocol::OwnPartitions& own,
                                        protocol::DataPartitions set) {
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
  std::ranges::sort(set.held);
  return set;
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
      return refuse(worker, fits.error());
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
std::optional<protocol::DataPartitions> DataSetAgreement::find_set() const {
  const core::RunHistory& history = options_.history;
  if (roster_.has_model()) return parse_data_set(roster_.inputs());
  if (!stats_.model.data_set.names.empty()) return stats_.model.data_set;
  if (history.resume) return parse_data_set(history.resume->inputs);
  if (has_trained()) return std::nullopt;

  const auto [hosts, late, ended] = attendance();
  if (hosts < wanted_hosts() || !late.empty() || !ended.empty()) return std::nullopt;
  std::map<std::string, std::uint64_t> sizes;
  for (const auto& [worker, own] : waiting_) {
    for (std::size_t p = 0; p < own.partitions.names.size(); ++p)
      sizes.emplace(own.partitions.names[p], own.partitions.sizes[p]);
  }
  protocol::DataPartitions set;
  for (const auto& [name, size] : sizes) {
    set.names.push_back(name);
    set.sizes.push_back(size);
  }
  return set;
}

void DataSetAgreement::answer_if_known() {
  const auto set = is_waiting() ? find_set() : std::nullopt;
  if (!set) return;
  stats_.model.data_set = *set;
  for (const auto& [worker, own] : std::exchange(waiting_, {})) {
    if (const auto located = locate(own, *set)) {
      out_.send(worker_node(worker), protocol::DataSet{*located});
    } else {
      refuse(worker, located.error());
    }
  }
}

// The worker's own host shows the reason too.
void DataSetAgreement::refuse(WorkerId worker, const Error& error) {
  const NodeId node = worker_node(worker);
  out_.log(roster_.is_remote(worker) ? core::Level::Warning : core::Level::Info,
           cat("refused ", to_string(node), ": ", to_string(error)), core::about(node));
  out_.send(node, protocol::Expelled{0, to_string(error)});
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
