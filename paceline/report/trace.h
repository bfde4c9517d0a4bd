#pragma once

#include <map>
#include <optional>
#include <string>

#include <nlohmann/json_fwd.hpp>

#include "paceline/core/io.h"
#include "paceline/store/line_file.h"

namespace paceline::report {

// trace.json, the run as the coordinator saw it, for Perfetto or chrome://tracing: a track for each
// worker with its steps and waits, one for the evaluator, barriers and losses as marks.
// A step lasts from the decision that lets the worker begin to its Progress: transfer and a step
// floor are part of it. A wait lasts from there to the next such decision. The coordinator's loop
// owns it.
class Trace {
 public:
  explicit Trace(store::LineFile file) : file_(std::move(file)) { file_.append("["); }

  // What the coordinator was given, and what it answered.
  void on_input(Time now, const core::Input& input);
  void on_output(Time now, const core::Output& output);
  // Ends the file. Nothing may follow.
  void finish();

  store::LineFile& file() { return file_; }
  const store::LineFile& file() const { return file_; }

 private:
  struct Track {
    Time since{};
    std::optional<protocol::Recipient> step;  // none: it waits
    bool is_local = false;                    // it makes local steps
  };
  void span(NodeId node, const std::string& name, Time begin, Time end,
            const nlohmann::json& arguments);
  void mark(const std::string& name, Time at);
  void begin_step(const protocol::Recipient& worker, Time now);
  void write(const nlohmann::json& event);

  store::LineFile file_;
  std::map<NodeId, Track> tracks_;
  std::map<std::uint64_t, std::pair<Time, Version>> evaluations_;  // by number
  std::uint64_t decided_ = 0;
};

}  // namespace paceline::report
