#pragma once

#include <chrono>
#include <cstdint>
#include <deque>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/base/time.h"
#include "paceline/monitoring/report/frame.h"

// Other machines watch a run through its proxy. A FrameLog is the run's side, and a FrameReader is
// theirs.
namespace paceline::runtime {

// The scripts of other hosts cannot enroll until the status has the batching of the first script.
bool lacks_batching(const monitoring::Json& status);

// Joins neighbouring frames of one clock into one, with the newest status. A host that gets many
// frames at once then reads one status, and not one for each frame.
std::vector<monitoring::Frame> merge_frames(std::vector<monitoring::Frame> frames);

// The workers of one host.
struct Ranks {
  std::uint64_t first = 0;
  std::uint64_t count = 0;
  bool has(std::uint64_t rank) const { return rank >= first && rank - first < count; }
  bool operator==(const Ranks&) const = default;
};

// A FrameLog keeps the frames of the last minute. An answer has a bounded size, and tells the
// reader how long to pause. Thus many readers together take no more of the network than a few.
class FrameLog {
 public:
  // The log of the next coordinator must have another id.
  explicit FrameLog(std::uint64_t id) : id_(id) {}

  void add(const monitoring::Frame& frame);
  // Answers FrameReader::question(). Only the last frame of an answer has a status.
  monitoring::Json answer(const monitoring::Json& question,
                          std::chrono::steady_clock::time_point now);

 private:
  std::uint64_t id_;
  std::uint64_t count_ = 0;  // Number of frames added.
  std::deque<monitoring::Frame> frames_;
  std::chrono::steady_clock::time_point busy_until_;
};

class FrameReader {
 public:
  // The reader skips what happened up to the frame `known`.
  explicit FrameReader(monitoring::Frame known = {}) : known_(std::move(known)) {}

  // Over a slow link the answer has only the newest items. A speed of 0 means no limit.
  // With `only`, the answer describes these workers, and just counts the others.
  monitoring::Json question(std::uint64_t bytes_per_second = 0,
                            std::optional<Ranks> only = {}) const;
  struct News {
    std::vector<monitoring::Frame> frames;  // Each has the status that was known at its time.
    Duration pause{};
  };
  // Anybody may have written the answer.
  News read(const monitoring::Json& answer);

 private:
  monitoring::Frame known_;
  std::uint64_t log_ = 0;
  std::uint64_t count_ = 0;
};

}  // namespace paceline::runtime
