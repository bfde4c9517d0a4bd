// This file reads a JSON cluster file into a ClusterSpec. See docs/reference/cluster-file.md.

#include <algorithm>
#include <cmath>
#include <map>
#include <optional>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/experiments/cluster_spec.h"

namespace paceline::experiments {
namespace {

using FileJson = nlohmann::json;

// Key under which each object keeps the line numbers of its fields. No real field has this name.
constexpr const char* kLines = "\n";

struct Range {
  double low;
  double high;
  const char* allowed;  // Wording for an error message.
  bool is_whole = false;
};
constexpr double kLongest = 1e8;  // Limit for all times, in seconds.
constexpr Range kStep{1e-9, 1e7, "seconds: 1e-9 to 1e7"};
constexpr Range kSpread{0, 1e7, "seconds: 0 to 1e7"};
constexpr Range kSeconds{0, kLongest, "seconds: 0 to 1e8"};
constexpr Range kPhase{0.1, 1e7, "seconds: 0.1 to 1e7"};
constexpr Range kFactor{1e-6, 1e6, "1e-6 to 1e6"};
constexpr Range kBandwidth{1, 1e15, "bytes/s: 1 to 1e15, or null for no bound"};

// Fields reads one JSON object by name. finish() refuses the fields that nobody has read.
class Fields {
 public:
  Fields(const FileJson& object, std::string path, std::string file)
      : object_(object), path_(std::move(path)), file_(std::move(file)) {}

  // Returns null for a missing or null field.
  const FileJson* find(const std::string& name) {
    if (std::ranges::find(known_, name) == known_.end()) known_.push_back(name);
    const auto found = object_.find(name);
    return found == object_.end() || found->is_null() ? nullptr : &*found;
  }
  bool has(const char* name) const { return object_.contains(name); }

  std::optional<double> number(const char* name, const Range& range) {
    const FileJson* value = find(name);
    if (value == nullptr) return std::nullopt;
    return checked(name, *value, range);
  }
  double number(const char* name, const Range& range, double otherwise) {
    return number(name, range).value_or(otherwise);
  }
  double needed(const char* name, const Range& range) {
    const auto value = number(name, range);
    if (!value) missing(name, cat("give ", range.allowed));
    return *value;
  }
  Duration duration(const char* name, const Range& range) {
    return from_seconds(needed(name, range));
  }
  std::string text(const char* name, std::string otherwise) {
    const FileJson* value = find(name);
    if (value == nullptr) return otherwise;
    if (!value->is_string() || *value == "") wrong(name, "must be a string", "put it in quotes");
    return *value;
  }
  std::vector<Duration> durations(const char* name, const Range& range) {
    const FileJson* value = find(name);
    if (value == nullptr || !value->is_array() || value->empty()) {
      wrong(name, "must be a list of numbers", cat("give at least one, each in ", range.allowed));
    }
    std::vector<Duration> all;
    for (const FileJson& each : *value) all.push_back(from_seconds(checked(name, each, range)));
    return all;
  }
  // Returns the elements of a list. A single object counts as a list of one.
  std::vector<Fields> objects(const char* name) {
    const FileJson* value = find(name);
    std::vector<Fields> all;
    if (value == nullptr) return all;
    const auto add = [&](const FileJson& each, std::string path) {
      if (!each.is_object()) wrong(name, "holds no object", "give {...}, or a list of them");
      all.emplace_back(each, std::move(path), file_);
    };
    if (!value->is_array()) {
      add(*value, path_of(name));
    } else {
      for (const FileJson& each : *value) add(each, cat(path_of(name), "[", all.size(), "]"));
    }
    return all;
  }
  std::optional<Fields> object(const char* name) {
    const FileJson* value = find(name);
    if (value == nullptr) return std::nullopt;
    if (!value->is_object()) wrong(name, "must be an object", "give one {...}");
    return Fields(*value, path_of(name), file_);
  }

  // parse_cluster() catches the error.
  [[noreturn]] void wrong(const std::string& name, const std::string& what, std::string fix) const {
    throw Error{Code::InvalidArgument, cat(path_of(name), " ", what), std::move(fix),
                line_of(name)};
  }
  [[noreturn]] void missing(const char* name, std::string fix) const {
    std::vector<std::string> names;
    for (const auto& [other, value] : object_.items()) names.push_back(other);
    const std::string meant = nearest(name, names);
    wrong(name, "is missing", meant.empty() ? fix : cat("is '", meant, "' a slip for it?"));
  }
  // Call this after all fields have been read.
  void finish() const {
    for (const auto& [name, value] : object_.items()) {
      if (name == kLines || std::ranges::find(known_, name) != known_.end()) continue;
      const std::string meant = nearest(name, known_);
      wrong(name, "is unknown",
            meant.empty() ? cat("there are ", join(known_)) : cat("did you mean ", meant, "?"));
    }
  }
  // Returns what `make` reads from this object, and refuses all other fields.
  template <typename T>
  T read(T (*make)(Fields&)) {
    T made = make(*this);
    finish();
    return made;
  }

 private:
  std::string path_of(const std::string& name) const {
    return path_.empty() ? name : cat(path_, ".", name);
  }
  // Returns the location of the field, such as "my.json:7", or of the object that should have it.
  std::string line_of(const std::string& name) const {
    const FileJson& lines = object_.at(kLines);
    const auto line = lines.find(name);
    return cat(file_, ":", (line == lines.end() ? lines.at(kLines) : *line).get<std::size_t>());
  }
  double checked(const char* name, const FileJson& value, const Range& range) const {
    const std::string fix = cat("give ", range.allowed);
    if (!value.is_number()) wrong(name, "must be a number", fix);
    const auto number = value.get<double>();
    const bool is_whole = !range.is_whole || std::floor(number) == number;
    if (number >= range.low && number <= range.high && is_whole) return number;
    wrong(name, cat("is ", number), fix);
  }

  const FileJson& object_;
  std::string path_;  // "workers[1].step"
  std::string file_;
  std::vector<std::string> known_;
};

sim::LinkOptions link_of(Fields fields, sim::LinkOptions link) {
  if (const auto seconds = fields.number("latency", kSeconds))
    link.latency = from_seconds(*seconds);
  const auto bandwidth = std::llround(fields.number("bandwidth", kBandwidth, 0));
  if (fields.has("bandwidth")) link.bytes_per_second = static_cast<std::uint64_t>(bandwidth);
  const auto upload = std::llround(fields.number("upload", kBandwidth, 0));
  if (fields.has("upload")) link.upload = static_cast<std::uint64_t>(upload);
  link.uneven = fields.number("uneven", {0, 5, "0 to 5"}, link.uneven);
  fields.finish();
  return link;
}

sim::Distribution distribution_of(Fields& fields) {
  const std::string kind = fields.text("distribution", "");
  if (kind == "constant") {
    return sim::Constant{fields.duration("value", kStep)};
  }
  if (kind == "uniform") {
    const sim::Uniform uniform{fields.duration("low", kStep), fields.duration("high", kStep)};
    if (uniform.high < uniform.low) fields.wrong("high", "is below low", "give low <= high");
    return uniform;
  }
  if (kind == "normal") {
    return sim::Normal{fields.duration("mean", kStep), fields.duration("sigma", kSpread)};
  }
  if (kind == "lognormal") {
    return sim::Lognormal{fields.duration("mean", kStep),
                          fields.needed("sigma", {0, 5, "0 to 5, of the step's logarithm"})};
  }
  if (kind == "exponential") {
    const sim::Exponential tail{fields.duration("mean", kStep),
                                from_seconds(fields.number("min", kSpread, 0))};
    if (tail.min > tail.mean) fields.wrong("min", "is above mean", "give min <= mean");
    return tail;
  }
  if (kind == "pareto") {
    return sim::Pareto{
        fields.duration("scale", kStep),
        fields.needed("alpha", {1.01, 1000, "1.01 to 1000, for there to be a mean"})};
  }
  if (kind == "trace") {
    return sim::trace_of(fields.durations("steps", kStep));
  }
  fields.wrong("distribution", kind.empty() ? "is missing" : cat("is '", kind, "'"),
               "take constant, uniform, normal, lognormal, exponential, pareto or trace");
}

sim::SlowPhase slow_of(Fields& fields) {
  const sim::SlowPhase phase{.factor = fields.needed("factor", kFactor),
                             .from = from_seconds(fields.number("from", kSeconds, 0)),
                             .until = from_seconds(fields.number("until", kSeconds, kLongest))};
  if (phase.until <= phase.from) fields.wrong("until", "is not above from", "give from < until");
  return phase;
}

sim::Straggler straggler_of(Fields& fields) {
  return {.probability = fields.needed("probability", {0, 1, "0 to 1"}),
          .factor = fields.needed("factor", kFactor),
          .steps = static_cast<std::uint64_t>(
              fields.number("steps", {1, 1e9, "an integer, 1 to 1e9", true}, 1))};
}

sim::Stalls stalls_of(Fields& fields) {
  return {.every = fields.duration("every", kStep), .length = fields.duration("length", kStep)};
}

sim::Drift drift_of(Fields& fields) {
  return {.sigma = fields.needed("sigma", {0, 5, "0 to 5, of the speed's logarithm"}),
          .over = fields.duration("over", kStep)};
}

sim::Together together_of(Fields& fields) {
  return {.group = fields.text("group", "all"),
          .factor = fields.needed("factor", kFactor),
          .every = fields.duration("every", kPhase),
          .lasts = fields.duration("lasts", kPhase)};
}

PreemptionSpec preemption_of(Fields& fields) {
  return {.every = fields.needed("every", kPhase),
          .lasts = fields.needed("lasts", kPhase),
          .dies = fields.number("dies", {0, 1, "1 if it goes without a word, or 0", true}, 0) == 1,
          .group = fields.text("group", "")};
}

PresenceSpec stay_of(Fields& fields) {
  PresenceSpec stay{.joins = fields.number("joins", kSeconds, 0),
                    .leaves = fields.number("leaves", kSeconds)};
  if (const auto dies = fields.number("dies", kSeconds)) {
    if (stay.leaves) fields.wrong("dies", "and leaves are both there", "leave one of them out");
    stay.leaves = dies;
    stay.dies = true;
  }
  if (stay.leaves && *stay.leaves <= stay.joins) {
    fields.wrong(stay.dies ? "dies" : "leaves", "is not above joins", "it joins before it goes");
  }
  return stay;
}

std::vector<PresenceSpec> presence_of(Fields& worker) {
  std::vector<Fields> all = worker.objects("presence");
  if (all.empty()) return {stay_of(worker)};
  std::vector<PresenceSpec> presence;
  for (Fields& fields : all) {
    const PresenceSpec next = stay_of(fields);
    const bool is_first = presence.empty();
    if (!is_first && !(presence.back().leaves && next.joins > *presence.back().leaves)) {
      fields.wrong("joins", "is not above the end of the stay before it", "put them in order");
    }
    fields.finish();
    presence.push_back(next);
  }
  return presence;
}

// Workers of a group draw the same random numbers. They get the same times only if they also have
// the same means.
class Groups {
 public:
  void add(const Fields& fields, const std::string& group, double every, double lasts) {
    const auto [first_every, first_lasts] = means_.try_emplace(group, every, lasts).first->second;
    if (first_every == every && first_lasts == lasts) return;
    fields.wrong(first_every == every ? "lasts" : "every", "differs within a group",
                 cat("give every ", first_every, " and lasts ", first_lasts, ", or another group"));
  }

 private:
  std::map<std::string, std::pair<double, double>> means_;
};

WorkerSpec worker_of(Fields& fields, const sim::LinkOptions& network, Groups& groups) {
  WorkerSpec worker;
  const FileJson* step = fields.find("step");
  worker.speed.step = step != nullptr && step->is_object()
                          ? fields.object("step")->read(distribution_of)
                          : sim::Constant{fields.duration("step", kStep)};
  worker.speed.jitter = fields.number("jitter", {0, 0.999, "0 to 0.999"}, 0);
  const double mean = to_seconds(sim::mean_of(worker.speed.step));
  worker.speed.fixed =
      from_seconds(fields.number("fixed", {0, mean, "0 to the time of a step"}, 0));
  for (Fields& given : fields.objects("slow")) worker.speed.slow.push_back(given.read(slow_of));
  if (auto given = fields.object("straggler")) worker.speed.straggler = given->read(straggler_of);
  if (auto given = fields.object("stalls")) worker.speed.stalls = given->read(stalls_of);
  if (auto given = fields.object("drift")) worker.speed.drift = given->read(drift_of);
  for (Fields& given : fields.objects("together")) {
    const sim::Together& made = worker.speed.together.emplace_back(given.read(together_of));
    groups.add(given, cat("together ", made.group), to_seconds(made.every), to_seconds(made.lasts));
  }
  if (const auto given = fields.object("network")) worker.link = link_of(*given, network);
  if (auto given = fields.object("preempted")) {
    const PreemptionSpec& made = worker.preempted.emplace(given->read(preemption_of));
    if (!made.group.empty())
      groups.add(*given, cat("preempted ", made.group), made.every, made.lasts);
  }
  worker.presence = presence_of(fields);
  const PresenceSpec& first = worker.presence.front();
  if (worker.preempted && (first.joins > 0 || first.leaves)) {
    fields.wrong("preempted", "says when it comes and goes, and so does another field",
                 "leave one of them out");
  }
  return worker;
}

std::vector<WorkerSpec> workers_of(Fields& cluster, const sim::LinkOptions& network) {
  std::vector<WorkerSpec> workers;
  Groups groups;
  for (Fields& fields : cluster.objects("workers")) {
    const WorkerSpec made = worker_of(fields, network, groups);
    const double count = fields.number("count", {1, kMaxWorkers, "an integer, 1 to 1e6", true}, 1);
    fields.finish();
    if (count + static_cast<double>(workers.size()) > kMaxWorkers) {
      fields.wrong("count", "makes more workers than there may be", "at most 1e6");
    }
    workers.insert(workers.end(), static_cast<std::size_t>(count), made);
  }
  if (workers.empty()) cluster.missing("workers", "give at least one, [{\"step\": 1.0}]");
  const auto joins = [](const WorkerSpec& each) { return each.presence.front().joins; };
  const double first = joins(std::ranges::min(workers, {}, joins));
  if (from_seconds(first) < kStartTimeout) return workers;
  cluster.wrong("workers",
                cat("has nobody before ", first, " s, a run waits ", to_seconds(kStartTimeout)),
                "let the first one join at 0");
}

ClusterSpec cluster_of(Fields fields, const std::string& file) {
  ClusterSpec spec;
  spec.name = fields.text("name", std::string(stem_of(file)));
  spec.doc = fields.text("doc", "");
  spec.servers = static_cast<std::uint32_t>(
      fields.number("servers", {1, 1000, "an integer, 1 to 1000", true}, spec.servers));
  spec.service_time = fields.number("service_time", kSeconds, 0);
  spec.parameters = static_cast<std::uint64_t>(
      fields.number("parameters", {1, 1e12, "an integer, 1 to 1e12", true},
                    static_cast<double>(spec.parameters)));
  if (const auto network = fields.object("network")) spec.network = link_of(*network, spec.network);
  const std::string at = fields.text("server_host", "own");
  if (at != "own" && at != "first")
    fields.wrong("server_host", cat("is '", at, "'"), "take own or first");
  spec.servers_at_first = at == "first";
  spec.workers = workers_of(fields, spec.network);
  if (spec.servers_at_first && spec.workers.front().link) {
    fields.wrong("server_host", "is 'first', and the first worker has a network of its own",
                 "give the servers' machine that of the cluster");
  }
  fields.finish();
  return spec;
}

}  // namespace

Result<ClusterSpec> parse_cluster(std::string_view json, const std::string& where) {
  const auto root = parse_json_with_lines(json, kLocalJson, where, kLines);
  if (!root) {
    return invalid(
        root.error().what,
        "JSON knows finite numbers, \"strings\", true, false, null, [lists] and {objects}",
        root.error().where);
  }
  try {
    if (!root->is_object()) {
      return invalid("invalid cluster file", "give {\"workers\": [{\"step\": 1.0}, ...]}",
                     cat(where, ":1"));
    }
    return cluster_of(Fields(*root, "", where), where);
  } catch (const FileJson::exception& error) {
    return invalid(cat("invalid cluster file: ", error.what()), {}, where);
  } catch (const Error& error) {
    return fail(error);
  }
}

}  // namespace paceline::experiments
