#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>
#include <string_view>
#include <type_traits>

#include "paceline/protocol/codec.h"
#include "paceline/protocol/messages.h"
#include "paceline/protocol/reflect.h"

// The limits of the values in messages. decode() calls validate() for every struct and enum that it
// reads, at any depth, so no role has to check these limits again.
//
// Each function returns what is wrong, to follow "a message with". It returns an empty text
// for a valid value. A struct without limits needs no function. Every enum needs one.
namespace paceline::protocol {

// decode() refuses infinity and NaN, except in the fields of these structs. A run that diverges
// must still report its loss.
template <typename T>
inline constexpr bool kMayBeNonFinite =
    kIsOneOf<T, Progress, Evaluated, Report, Bucket, Offer, Metric, Sketch::Entry>;

constexpr std::string_view require(bool holds, std::string_view problem) {
  return holds ? std::string_view() : problem;
}

constexpr bool is_within(std::uint64_t begin, std::uint64_t count, std::uint64_t end) {
  return begin <= end && count <= end - begin;
}

// ---- enums ----

inline std::string_view validate(Role role) {
  return require(role <= Role::Evaluator, "an unknown role");
}
inline std::string_view validate(TensorKind kind) {
  return require(kind <= TensorKind::Table, "an unknown kind of tensor");
}
inline std::string_view validate(Compression compression) {
  return require(compression <= Compression::LowRank, "an unknown compression");
}
inline std::string_view validate(GuardState::Stage stage) {
  return require(stage <= GuardState::Stage::Synchronous, "an unknown stage of the guard");
}
inline std::string_view validate(Mode mode) {
  return require(mode <= Mode::Local, "an unknown mode");
}
inline std::string_view validate(ScriptActivity::Kind kind) {
  return require(kind <= ScriptActivity::Kind::Computing, "an unknown activity");
}
inline std::string_view validate(Finding::Effect effect) {
  return require(effect <= Finding::Effect::NoServers, "an unknown effect");
}
inline std::string_view validate(FetchReplica::Kind kind) {
  return require(kind <= FetchReplica::Kind::Result, "an unknown kind of replica");
}
inline std::string_view validate(AuditResult audit_result) {
  return require(audit_result <= AuditResult::Varies, "an unknown result of an audit");
}
inline std::string_view validate(const PartRule& rule) {
  return require(rule.multiple > 0, "parts that are a multiple of 0");
}
inline std::string_view validate(Certainty certainty) {
  return require(certainty <= Certainty::Known, "an unknown certainty");
}
inline std::string_view validate(ExitCode code) {
  return require(!to_string(code).empty(), "an unknown exit code");
}

// ---- structs ----

inline std::string_view validate(const WorkerId& worker) {
  return require(worker.value < kMaxIndex, "a worker index that is too large");
}
inline std::string_view validate(const NodeId& node) {
  return require(node.index < kMaxIndex, "a node index that is too large");
}
inline std::string_view validate(const Range& range) {
  return require(is_within(range.begin, range.count, kMaxSamples), "samples out of range");
}
inline std::string_view validate(const Lease& lease) {
  if (lease.batch == 0 || lease.partitions == 0) return "a batch size of 0";
  return require(lease.batch <= kMaxSamples / lease.partitions, "a step that is too large");
}
inline std::string_view validate(const Lookahead& terms) {
  return require(terms.step_size >= 1 && terms.speed_share > 0 && terms.behind >= 0,
                 "terms for computing ahead that are out of range");
}
inline std::string_view validate(const SampleStream& stream) {
  std::uint64_t end = stream.first;
  for (const Range& range : stream.ranges) {
    if (range.count == 0 || !is_within(end, range.count, kMaxSamples))
      return "samples out of range";
    end += range.count;
  }
  return {};
}
inline std::string_view validate(const GuardState& state) {
  return require(state.norm >= 0 && state.evidence >= 0, "a negative norm or evidence");
}
inline std::string_view validate(const PolicyState& state) {
  return require(state.behind >= 0, "a negative staleness");
}
inline std::string_view validate(const RunProgress& progress) {
  std::uint64_t end = 0;
  std::uint64_t settled = 0;
  for (const Range& range : progress.settled) {
    if (range.begin < end) return "settled samples that overlap or are out of order";
    end = range.begin + range.count;
    settled += range.count;
  }
  return require(progress.samples_skipped <= settled, "more skipped samples than settled ones");
}
inline std::string_view validate(const Metric& metric) {
  if (metric.name.empty() || metric.name.size() > kMaxMetricName)
    return "a metric whose name is empty or too long";
  return require(metric.weight > 0 && metric.weight <= static_cast<double>(kMaxSamples),
                 "a metric whose weight is out of range");
}
inline std::string_view validate(const Telemetry& telemetry) {
  if (telemetry.device.size() > kMaxMetricName) return "a device whose name is too long";
  return require(telemetry.metrics.size() <= kMaxMetrics, "too many metrics");
}
inline std::string_view validate(const Tensor& tensor) {
  std::uint64_t size = 1;
  for (const std::uint64_t side : tensor.shape) {
    if (side == 0 || side > kMaxFloats / size) return "a tensor that is empty or too large";
    size *= side;
  }
  if (tensor.kind != TensorKind::Table) return {};
  return require(!tensor.shape.empty() && tensor.shape.front() <= kMaxTableRows,
                 "a table without rows, or with too many");
}
// It takes tensors, or the parts of a shard.
template <typename T>
bool has_tables_last(const std::vector<T>& all) {
  return std::ranges::is_partitioned(all,
                                     [](const T& one) { return one.kind != TensorKind::Table; });
}
inline std::string_view validate(const TensorShape& shape) {
  constexpr std::uint64_t kMaxSide = std::uint64_t{1} << 31U;  // A vector may be longer.
  const bool fits = shape.columns == 1 ? shape.rows <= kMaxFloats
                                       : shape.rows <= kMaxSide && shape.columns <= kMaxSide;
  return require(fits && shape.rows > 0 && shape.columns > 0,
                 "a tensor that is empty or too large");
}
inline std::string_view validate(const CompressionSpec& spec) {
  return require(spec.rank <= CompressionSpec::kMaxRank, "a compression whose rank is too large");
}
inline std::string_view validate(const ShardPart& part) {
  if (part.count > kMaxFloats) return "a part of a shard that is too large";
  if (part.kind != TensorKind::Table || part.count == 0) return {};
  const bool has_whole_rows = part.columns > 0 && part.count % part.columns == 0;
  return require(has_whole_rows && part.count / part.columns <= kMaxTableRows,
                 "a part of a table with broken rows, or with too many");
}
inline std::string_view validate(const Shard& shard) {
  if (shard.server >= kMaxIndex) return "a server index that is too large";
  return require(is_within(shard.begin, shard.count, kMaxFloats), "a shard out of range");
}
inline std::string_view validate(const Coding& coding) {
  if (!coding.ranks.empty() && coding.ranks.size() != coding.workers) {
    return "a code whose ranks do not fit its workers";
  }
  if (!coding.partitions.empty() && coding.partitions.size() != coding.workers) {
    return "a code whose partitions do not fit its workers";
  }
  return require(coding.workers < kMaxIndex, "a code for too many workers");
}
inline std::string_view validate(const DataPartitions& partitions) {
  const auto& [sizes, held, names] = partitions;
  const auto fits = [](std::uint64_t size) {
    return size > 0 && size <= kMaxSamples / kMaxPartitions;
  };
  if (sizes.size() > kMaxPartitions) return "too many partitions";
  if (!std::ranges::all_of(sizes, fits)) return "a partition that is empty or too large";
  if (!names.empty() && names.size() != sizes.size()) return "names that do not fit the partitions";
  const auto is_long = [](const std::string& name) { return name.size() > kMaxPartitionName; };
  if (std::ranges::any_of(names, is_long)) return "a partition whose name is too long";
  const bool ascends = std::ranges::adjacent_find(held, std::greater_equal{}) == held.end();
  return require(ascends && (held.empty() || held.back() < sizes.size()),
                 "held partitions that are unknown or out of order");
}
inline std::string_view validate(const Total& total) {
  return require(std::max(total.name.size(), total.form.size()) <= kMaxTotalText,
                 "a total whose name is too long");
}
inline bool has_too_many_values(const Totals& totals) {
  std::size_t count = 0;
  for (const Total& total : totals) count += std::max<std::size_t>(1, total.values.size());
  return count > kMaxTotalValues;
}
inline std::string_view validate(const DataSet& set) {
  return require(!has_too_many_values(set.totals), "too many totals");
}
inline std::string_view validate(const OwnPartitions& own) {
  const std::vector<std::string>& names = own.partitions.names;
  if (!own.totals.empty() && own.totals.size() != names.size())
    return "totals that do not fit the partitions";
  if (std::ranges::any_of(own.totals, has_too_many_values)) return "too many totals";
  const bool ascends = std::ranges::adjacent_find(names, std::greater_equal{}) == names.end();
  return require(ascends && !names.empty(), "no partitions, or names that are out of order");
}
inline std::string_view validate(const Join& join) {
  if (!has_tables_last(join.tensors)) return "a dense tensor behind a table";
  return require(join.parameter_count <= kMaxFloats, "too many parameters");
}
inline std::string_view validate(const Configure& configure) {
  if (!has_tables_last(configure.parts)) return "a dense tensor behind a table";
  return require(is_within(configure.begin, configure.count, kMaxFloats), "a shard out of range");
}
inline std::string_view validate(const RowFormat& rows) {
  return require(rows.bytes % sizeof(float) == 0, "rows that end within a float");
}
inline std::string_view validate(const Push& push) { return validate(RowFormat{push.row_bytes}); }
inline std::string_view validate(const Hyperparameters& group) {
  return require(std::ranges::is_sorted(group.skipped), "skipped tensors that are out of order");
}
inline std::string_view validate(const Backdating& backdating) {
  const auto is_share = [](double value) { return value > 0 && value <= 1; };
  return require(is_share(backdating.share) && is_share(backdating.rate) && backdating.behind >= 0,
                 "a backdating out of range");
}
inline std::string_view validate(const Audited& audited) {
  return require(audited.passed <= kMaxSamples && audited.refusal.size() <= 2000,
                 "an audit out of range");
}
inline std::string_view validate(const ScriptTiming& timing) {
  for (const double seconds : {timing.side_seconds, timing.run_seconds}) {
    if (seconds < 0 || seconds > 1e9) return "a time out of range";
  }
  return {};
}
inline std::string_view validate(const Update& update) {
  if (update.share < 0 || update.share > 1) return "a share outside 0 to 1";
  if (update.restores && !update.pushes.empty()) return "pushes in a return to earlier weights";
  return require(update.largest <= update.weight && (update.largest > 0) == (update.weight > 0),
                 "a largest weight that does not fit the total weight");
}
inline std::string_view validate(const ShardNorms& norms) {
  const auto fits = [](double square) { return square >= 0 && square <= kMaxSquaredNorm; };
  return require(std::ranges::all_of(norms.squares, fits), "a norm out of range");
}
inline constexpr std::size_t kMaxClasses = 100'000;
inline std::string_view validate(const Evaluated& evaluated) {
  const auto is_out_of_range = [](double recall) { return recall < 0 || recall > 1; };
  if (evaluated.recall.size() > kMaxClasses) return "the recall of too many classes";
  if (std::ranges::any_of(evaluated.recall, is_out_of_range)) return "a recall outside 0 to 1";
  const double accuracy = evaluated.accuracy.value_or(0);
  return require(accuracy >= 0 && accuracy <= 1, "an accuracy outside 0 to 1");
}

// The product of these two limits stays below kMaxSamples.
inline constexpr std::uint64_t kMaxGlobalBatch = std::uint64_t{1} << 22U;
inline constexpr std::uint64_t kMaxSteps = std::uint64_t{1} << 36U;
inline constexpr std::uint64_t kMaxRoundSteps = 10'000;
inline constexpr std::uint32_t kMaxBucketFloats = 1U << 21U;      // To an aggregator.
inline constexpr std::uint32_t kMaxHostBucketFloats = 1U << 26U;  // To the coordinator.
inline constexpr std::uint32_t kMaxSlice = 1000;                  // The largest of Slicing::slices.
inline constexpr std::uint32_t kMaxSlices = 4096;

inline std::string_view validate(const Position& position) {
  std::uint64_t end = 0;
  for (const Range& range : position.trained) {
    if (range.begin < end) return "trained samples that overlap or are out of order";
    end = range.begin + range.count;
  }
  return require(position.step <= kMaxSteps, "a step that is too large");
}
inline std::string_view validate(const ScriptPhase& phase) {
  for (const std::uint64_t number :
       {phase.training, phase.growth, phase.first_step, phase.step, phase.epoch}) {
    if (number > kMaxSteps) return "a phase out of range";
  }
  return {};
}
inline std::string_view validate(const Enroll& enroll) {
  for (const std::uint64_t size :
       {enroll.global_batch, enroll.min_part, enroll.grain, enroll.capacity}) {
    if (size == 0 || size > kMaxGlobalBatch) return "a batch that is empty or too large";
  }
  return require(enroll.bf16_share >= 0 && enroll.bf16_share <= 1, "a share outside 0 to 1");
}
inline std::string_view validate(const Finding& finding) {
  return require(finding.kind.size() <= 64 && finding.text.size() <= 2000,
                 "a text that is too long");
}
inline std::string_view validate(const Audit::Task& task) {
  return require(task.swaps < 4 && task.dither <= 0.01, "a control out of range");
}
inline std::string_view validate(const Sketch::Entry& entry) {
  return require(entry.gradient.size() + entry.buffers.size() <= 1024,
                 "a sketch that is too large");
}
inline std::string_view validate(const Sketch& sketch) {
  return require(sketch.entries.size() <= 16 && sketch.tolerance <= 0.1 && sketch.roundoff <= 0.01,
                 "a sketch out of range");
}
inline std::string_view validate(const Placement& placement) {
  return require(placement.backend.size() <= 64, "a text that is too long");
}
inline std::string_view validate(const GroupStore& store) {
  return require(store.hosts.size() <= 64, "too many addresses");
}
inline std::string_view validate(const GroupFailed& failed) {
  return require(failed.problem.size() <= 2000, "a text that is too long");
}
inline std::string_view validate(const Slicing& slicing) {
  for (const std::uint32_t slice : slicing.slices) {
    if (slice == 0 || slice > kMaxSlice) return "a slice that is empty or too large";
  }
  if (slicing.slices.size() > kMaxSlices) return "too many slices";
  return require(slicing.stripes > 0 && slicing.stripes < kMaxIndex && slicing.window > 0,
                 "a number of stripes out of range");
}
inline std::string_view validate(const Route& route) {
  for (const NodeId owner : route.owners) {
    if (owner.role != Role::Server && owner != kCoordinator) return "an owner that cannot average";
  }
  return {};
}
inline std::string_view validate(const Assign& assign) {
  if (assign.route.owners.size() != assign.slicing.slices.size()) return "a slice without an owner";
  const bool is_empty = assign.steps == 0 && assign.mode != Mode::Local;  // A merge needs no step.
  return require(assign.step <= kMaxSteps && !is_empty && assign.steps <= kMaxRoundSteps,
                 "a round that is empty or too long");
}
inline std::string_view validate(const BucketFormat& format) {
  if (is_quantized(format.compression)) return "a bucket with the parameter server's compression";
  return require(format.begin <= kMaxFloats && format.floats <= kMaxHostBucketFloats &&
                     format.lossless <= format.floats && format.depth > 0 && format.depth < 128,
                 "a bucket that is too large");
}
inline std::string_view validate(const StepFlags& flags) {
  return require(flags.skips.earlier < 128 && flags.seeds >= 0 &&
                     flags.seeds <= static_cast<double>(kMaxSteps) &&
                     flags.schedule_priority >= 0 && flags.schedule_value >= 0,
                 "step flags out of range");
}
inline std::string_view validate(const Bucket& bucket) {
  return require(bucket.weight >= 0 && bucket.weight < 1e18, "a weight out of range");
}
inline std::string_view validate(const Offer& offer) {
  return require(offer.weight >= 0 && offer.weight < 1e18, "a weight out of range");
}

// ---- any type ----

// Applies the rule for T, if T has one.
template <typename T>
std::string_view problem_of(const T& value) {
  if constexpr (requires { validate(value); }) {
    return validate(value);
  } else {
    static_assert(!std::is_enum_v<T>, "add validate() for this enum to validate.h");
    return {};
  }
}

}  // namespace paceline::protocol
