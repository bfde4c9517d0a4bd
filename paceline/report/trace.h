#pragma once

#include <map>
#include <optional>
#include <string>

#include <nlohmann/json_fwd.hpp>

#include "paceline/core/io.h"
#include "paceline/store/line_file.h"

namespace paceline::report {

// A Trace writes trace.json, the run as the coordinator saw it, for Perfetto. Each worker has a
// track with its steps and waits, and the evaluator has one. Marks show barriers and lost
// processes. A step lasts from the decision that releases the worker to its Progress, so it
// includes the transfer and a step floor. A wait lasts from there to the next release. The
// coordinator's loop owns the trace.
class Trace {
 public:
  explicit Trace(store::LineFile file) : file_(std::move(file)) { file_.append("["); }

  // Call these with each input and output of the coordinator.
  void on_input(Time now, const core::Input& input);
  void on_output(Time now, const core::Output& output);
  // Ends the file. Nothing may follow.
  void finish();

  store::LineFile& file() { return file_; }
  const store::LineFile& file() const { return file_; }

 private:
  struct Track {
    Time since{};
    std::optional<protocol::Recipient> step;  // This is empty while the worker waits.
    bool is_local = false;                    // The worker makes local steps.
    std::uint64_t round = 0;  // With split batches, the worker has finished this round last.
  };
  void span(NodeId node, const std::string& name, Time begin, Time end,
            const nlohmann::json& arguments);
  void mark(const std::string& name, Time at);
  void end_round(NodeId worker, const protocol::Report& report, Time now);
  void begin_step(const protocol::Recipient& worker, Time now);
  void write(const nlohmann::json& event);

  store::LineFile file_;
  std::map<NodeId, Track> tracks_;
  // The key is the evaluation's number.
  std::map<std::uint64_t, std::pair<Time, Version>> evaluations_;
  std::uint64_t decided_ = 0;
};

}  // namespace paceline::report
