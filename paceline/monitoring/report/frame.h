#pragma once

#include <array>
#include <cmath>
#include <cstdint>
#include <numeric>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/monitoring/report/json_field.h"

// A run describes itself in frames, twice a second. The dashboard, the terminal, TensorBoard and
// Prometheus show nothing else, so they agree (ADR 17). All times are seconds since the first step
// under the run's present leader.
namespace paceline::monitoring {

// What a worker does at a given moment. A worker that is idle waits. A worker is late from the
// moment at which the run goes on without it.
enum class WorkerState : std::uint8_t { Computing, Sending, Waiting, Away, Late, CatchingUp };
inline constexpr std::size_t kWorkerStates = 6;
inline constexpr const char* kWorkerStateNames[kWorkerStates] = {
    "computing", "sending", "waiting", "away", "late", "catching_up"};

// The time that was spent in each WorkerState.
using StateSeconds = std::array<double, kWorkerStates>;
inline double sum_of(const StateSeconds& seconds) {
  return std::accumulate(seconds.begin(), seconds.end(), 0.0);
}

struct Span {
  std::uint32_t worker = 0;
  WorkerState state = WorkerState::Away;  // Sending includes receiving.
  double begin = 0;
  double end = 0;
  bool operator==(const Span&) const = default;
};

// Work that the run has not used: a push that it has cancelled or dropped, or an aborted step. The
// run decides that afterwards, so earlier frames may have the spans of this work.
struct LeftOut {
  std::uint32_t worker = 0;
  double begin = 0;
  double end = 0;
  bool operator==(const LeftOut&) const = default;
};

// One value of a metric: the mean over all workers, weighted by samples.
struct Point {
  std::string name;  // The training loss is "loss".
  std::uint64_t step = 0;
  double seconds = 0;
  double value = 0;  // May be infinite or NaN.
  double weight = 1;
  bool operator==(const Point&) const = default;
};

struct Frame {
  double began = 0;    // Unix time of the first step's start. 0 before it, and if simulated.
  double seconds = 0;  // The moment that the frame describes.
  // The output of `paceline status --json`. It is complete, so a reader may miss frames. Its
  // counters never fall, but its steps and samples do if the run goes back to an older model.
  Json status = {};
  // The rest is new since the frame before. A span that goes on ends at `seconds`.
  std::vector<Point> points = {};
  std::vector<Span> spans = {};
  std::vector<double> barriers = {};   // Times at which several workers met.
  std::vector<LeftOut> left_out = {};  // In the order of their ends.
};

// With these limits the JSON of a frame stays within kPeerJson.
inline constexpr std::size_t kMaxFramePoints = 1U << 14U;
inline constexpr std::size_t kMaxFrameSpans = 1U << 16U;  // The same limit holds for barriers.
inline constexpr std::size_t kMaxFrameLeftOut = 1U << 13U;
inline constexpr std::size_t kMaxPointName = 128;  // bytes
// No run lasts 300 years. Larger times are damaged.
inline constexpr double kMaxSeconds = 1e10;

// Rounds to the 0.1 ms that the dashboard's data have.
inline double round_seconds(double seconds) { return std::round(seconds * 1e4) / 1e4; }

// Leaves out the oldest points and spans above the limits. The result's dump() never throws.
Json to_json(const Frame& frame);
// Returns null unless `json` is a frame within the limits. Anybody may have written it.
std::optional<Frame> frame_of(const Json& json);
// These read [rank, state, begin, end] and [rank, begin, end] in the same way.
std::optional<Span> span_of(const Json& json);
std::optional<LeftOut> left_out_of(const Json& json);

// Returns at most `bytes` of the text as valid UTF-8. A question mark replaces each invalid byte.
std::string valid_text(std::string_view text, std::size_t bytes);
// Returns a copy whose dump() never throws. It cuts texts at 4 KiB, objects at 128 keys, lists at
// 4,096 entries and nesting at 8 levels.
Json valid_json(const Json& json);

}  // namespace paceline::monitoring
