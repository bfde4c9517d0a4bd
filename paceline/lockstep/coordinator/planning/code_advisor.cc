#include "paceline/lockstep/coordinator/planning/code_advisor.h"

#include <algorithm>
#include <cmath>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/text.h"

namespace paceline::core::lockstep {
namespace {

constexpr std::uint64_t kAdviseEvery = 25;  // steps
constexpr double kLeastStall = 0.5;  // Least delay that is a stall, relative to a usual step.
constexpr double kLeastStalls = 60;  // Fewer stalls say too little about the future.
constexpr double kClearGain = 1.1;
constexpr double kStepsAheadOfMain = 3;  // A coded run then waits for the main worker.
constexpr double kStepsOfTakeover = 2;   // The wait and the repeated step.
// Workers in a group of the advised code. Larger groups never win in the simulations of
// docs/explanation/stragglers.md.
constexpr std::size_t kCodeGroup = 2;

}  // namespace

// A step that is long for everybody is no stall.
void CodeAdvisor::observe(std::span<const Candidate> workers,
                          const std::map<WorkerId, std::uint64_t>& parts, double exchange_seconds) {
  const auto took = [&](const Candidate& worker) {
    return to_seconds(run_.stats_of(worker.id).compute);
  };
  double stretch = HUGE_VAL;
  for (const Candidate& worker : workers) {
    if (!worker.time || !parts.contains(worker.id) || parts.at(worker.id) == 0) return;
    stretch = std::min(stretch, took(worker) / worker.time->of(parts.at(worker.id)));
  }
  double longest = 0;
  for (const Candidate& worker : workers) {
    const double usual = worker.time->of(parts.at(worker.id));
    const double delay = took(worker) / std::max(stretch, 1.0) - usual;
    Record& record = records_[worker.id];
    if (record.work == 0) record.before = run_.stats_of(worker.id).late;
    record.worker = worker;
    record.work += usual;
    record.positions += static_cast<double>(parts.at(worker.id));
    longest = std::max(longest, usual + delay);
    if (delay < kLeastStall * usual) continue;
    ++record.stalls;
    record.stalled += delay;
  }
  compute_ += longest;
  exchange_ += exchange_seconds;
  if (++steps_ % kAdviseEvery == 0) advise();
}

void CodeAdvisor::advise() {
  std::vector<Record> records;
  double seconds = compute_ + exchange_;
  double stalls = 0;
  for (auto [worker, record] : records_) {
    const WorkerStats& stats = run_.stats_of(worker);
    if (stats.state == WorkerStats::State::Out) continue;
    record.stalls += static_cast<double>(stats.late.stalls - record.before.stalls);
    record.stalled += to_seconds(stats.late.away - record.before.away);
    seconds += to_seconds(stats.late.cost - record.before.cost);
    stalls += record.stalls;
    records.push_back(record);
  }
  if (has_logged_) run_.metrics.set_advice({});
  if (stalls < kLeastStalls || records.size() < 2 * kCodeGroup) return;
  const double gain = seconds / static_cast<double>(steps_) / coded_seconds(records);
  if (!(gain > kClearGain)) return;
  const std::string advice = cat("workers are often late. With --code grouped:s=", kCodeGroup - 1,
                                 " the steps would be about ", fixed(gain, 1),
                                 " times as fast, unless slow samples cause the delays");
  run_.metrics.set_advice(advice);
  if (!std::exchange(has_logged_, true)) run_.out.log(Level::Warning, advice);
}

// Estimates a step if the workers of a group compute the same partitions, with one pass for each.
// Such a step waits only while all workers of a group are behind.
double CodeAdvisor::coded_seconds(std::span<const Record> records) const {
  const std::size_t partitions = records.size() / kCodeGroup * kCodeGroup;
  const std::uint64_t part = (job_.situation.batch.samples + partitions - 1) / partitions;
  double work = 0;
  Link all{0, 0};  // All code words pass the coordinator's link, and then all means.
  for (const Record& record : records) {
    const Candidate& worker = record.worker;
    if (part > worker.capacity || part < job_.situation.batch.least) return HUGE_VAL;
    work = std::max(work, record.work / record.positions * static_cast<double>(part * kCodeGroup));
    all.round_trip = std::max(all.round_trip, worker.link.round_trip);
    all.seconds_per_byte += worker.link.seconds_per_byte;
  }
  const double step = work + std::max(exchange_ / static_cast<double>(steps_),
                                      all.seconds(2 * job_.situation.float32_bytes));
  double wait = 0;
  double delays = 0;
  double p_free = 1;  // Probability that no earlier group holds up the step.
  for (std::size_t first = 0; first < partitions; first += kCodeGroup) {
    double p_behind = 1;
    double length = HUGE_VAL;
    for (const Record& record : records.subspan(first, kCodeGroup)) {
      // Steps that it misses for each one that it makes. A stall also wastes the work around it.
      const double missed = (record.stalls * work + record.stalled) / step * work / record.work;
      p_behind *= missed / (1 + missed);
      length = std::min(length, record.stalled / std::max(record.stalls, 1.0));
    }
    // A stall from an earlier step is half over on average.
    wait += p_free * p_behind * std::min(length, (length + step) / 2);
    p_free *= 1 - p_behind;
    delays += p_behind;
  }
  wait = std::min(wait, delays * kStepsOfTakeover * step);
  for (const Record& record : records) {
    if (record.worker.id != run_.roster.main()) continue;
    const double covered = record.stalls * kStepsAheadOfMain * step;
    wait += std::max(0.0, record.stalled - covered) * work / record.work;
  }
  return step + wait;
}

}  // namespace paceline::core::lockstep
