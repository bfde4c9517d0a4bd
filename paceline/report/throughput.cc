#include "paceline/report/throughput.h"

#include <algorithm>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/report/json_field.h"
#include "paceline/report/summary.h"

namespace paceline::report {
namespace {

constexpr Duration kApart = std::chrono::seconds(1);
constexpr std::size_t kMoments = 11;

// Returns the script's batch size, or 0 if the script does not state one.
double batch_size(const core::RunStats& stats) {
  if (stats.split) return static_cast<double>(stats.split->samples);
  const Json said = parse_json_or_null(stats.start, kPeerJson);
  if (!said.is_object() || !said.contains("batch_size")) return 0;
  const Json& size = said["batch_size"];
  return size.is_number_unsigned() ? size.get<double>() : 0;
}

Json share_json(const core::RunStats& stats, const core::WorkerStats& worker) {
  if (!stats.split || stats.split->units == 0) return nullptr;
  return static_cast<double>(worker.share) / static_cast<double>(stats.split->units);
}

}  // namespace

void Throughput::update(const core::RunStats& stats) {
  const auto steps = &core::WorkerStats::steps;
  if (!std::ranges::equal(stats.workers, stats_.workers, {}, steps, steps)) stepped_ = stats.now;
  stats_ = stats;
  if (stats.phase >= core::Phase::Finishing) return moments_.clear();
  if (!stats.training || (!moments_.empty() && stats.now - moments_.back().at < kApart)) return;
  Moment& moment = moments_.emplace_back(Moment{.at = stats.now, .applied = stats.samples.applied});
  for (const core::WorkerStats& worker : stats.workers) {
    moment.steps.push_back(worker.steps);
    moment.busy.push_back(worker.busy);
  }
  if (moments_.size() > kMoments) moments_.pop_front();
}

bool Throughput::makes_steps() const {
  Duration step{};
  for (const core::WorkerStats& worker : stats_.workers) step = std::max(step, worker.compute);
  const Duration round = step * static_cast<std::int64_t>(stats_.local_steps);
  return !moments_.empty() && stats_.now - stepped_ <= kApart + 2 * round;
}

Json Throughput::json(const store::RunSpec& config, const std::vector<std::string>& hosts) const {
  constexpr const char* kStates[] = {"out", "waiting", "computing", "done", "sits_out"};
  const double seconds =
      moments_.empty() ? 0 : to_seconds(moments_.back().at - moments_.front().at);
  Json workers = Json::array();
  double all = 0;
  double parts = 0;
  for (std::size_t rank = 0; rank < stats_.workers.size(); ++rank) {
    double rate = 0;
    double alone = 0;
    if (seconds > 0 && rank < moments_.back().steps.size()) {
      const Moment& first = moments_.front();
      const Moment& last = moments_.back();
      const bool was_there = rank < first.steps.size();
      const auto steps =
          static_cast<double>(last.steps[rank] - (was_there ? first.steps[rank] : 0));
      const double busy = to_seconds(last.busy[rank] - (was_there ? first.busy[rank] : Duration{}));
      rate = steps / seconds;
      alone = busy > 0 ? steps / busy : 0;
    }
    all += rate;
    parts += alone;
    const core::WorkerStats& worker = stats_.workers[rank];
    workers.push_back(
        {{"rank", rank},
         {"host", rank < hosts.size() ? hosts[rank] : ""},
         {"machine", worker.machine.empty() ? Json() : Json(worker.machine)},
         {"state", kStates[static_cast<std::size_t>(worker.state)]},
         {"share", share_json(stats_, worker)},
         {"limit", worker.limit > 0 ? Json(worker.limit) : Json()},
         {"sits_out", worker.state == core::WorkerStats::State::SitsOut},
         {"steps", worker.steps},
         {"steps_per_second", rate},
         {"steps_per_second_alone", stats_.split || alone <= 0 ? Json() : Json(alone)}});
  }
  if (stats_.split && seconds > 0) {  // All workers make the same steps.
    const std::uint64_t first = std::min(moments_.front().applied, moments_.back().applied);
    all = static_cast<double>(moments_.back().applied - first) / seconds /
          static_cast<double>(config.train.batch_size);
  }
  Json status = training_json(config, stats_);
  status["phase"] = to_string(stats_.phase);
  status["seconds"] = training_seconds(stats_);
  status["version"] = stats_.version;
  status["steps_per_second"] = all;
  const double batch = batch_size(stats_);
  status["samples_per_second"] = batch > 0 ? Json(batch * all) : Json();
  status["sum_of_parts"] = parts > 0 && !stats_.split ? Json(std::min(1.0, all / parts)) : Json();
  status["checkpoint_problem"] = stats_.checkpoints.problem;
  status["batching"] = field(parse_json_or_null(stats_.start, kPeerJson), "batching");
  status["workers"] = std::move(workers);
  return status;
}

std::string throughput_text(const Json& status) {
  const double all = status.value("steps_per_second", 0.0);
  if (all <= 0) return {};
  // Hosts stay in the order in which they joined.
  std::vector<std::pair<std::string, double>> hosts;
  double work = 0;
  std::vector<std::string> idle;
  for (const Json& worker : status.at("workers")) {
    const std::string host = worker.value("host", "");
    auto known = std::ranges::find(hosts, host, &std::pair<std::string, double>::first);
    if (known == hosts.end()) known = hosts.insert(hosts.end(), {host, 0});
    const double rate = worker.value("steps_per_second", 0.0) * number(worker, "share").value_or(1);
    known->second += rate;
    work += rate;
    if (field(worker, "sits_out") == true) idle.push_back(cat(worker.value("rank", 0)));
  }
  std::vector<std::string> shares;
  for (const auto& [host, rate] : hosts) {
    shares.push_back(cat(host, " ", fixed(work > 0 ? 100 * rate / work : 0, 0), " %"));
  }
  const Json& samples = status.at("samples_per_second");
  const std::string speed = samples.is_number() ? cat(fixed(samples.get<double>(), 0), " samples")
                                                : cat(fixed(all, 1), " steps");
  std::string line = cat(speed, " a second: ", join(shares));
  const std::string speedup = status.at("workers").size() > 1 ? speedup_text(status) : "";
  if (!speedup.empty()) line = cat(speedup, "; ", line);
  if (idle.size() == 1) line += cat("; worker ", idle.front(), " sits out");
  if (idle.size() > 1) line += cat("; workers ", join(idle), " sit out");
  return line;
}

}  // namespace paceline::report
