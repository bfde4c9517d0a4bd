// These tests compare simulated runs with tests/transcripts/lockstep/*.txt. A transcript shows what
// the real coordinator receives, sends and logs. People write its comments and these commands:
//
//   skip to TEXT   leaves out the events before the next one that contains TEXT
//   show to TEXT   prints the events up to and including the next one that contains TEXT
//
// The run writes all indented lines. After a change, run
// `sim_test --gtest_filter='Transcript*' --rewrite`. Then read the diff, and check the comments.
#include <algorithm>
#include <fstream>
#include <sstream>
#include <string>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "paceline/protocol/codec.h"
#include "tests/sim/checked_run.h"

namespace paceline::sim::lockstep {
namespace transcript_test {

using std::chrono::milliseconds;

// ---- the fields of each message that explain a run ----

std::string fields(const auto&) { return {}; }
std::string fields(const protocol::Range& it) {
  return cat(it.begin, "-", it.begin + it.count - 1);
}
std::string fields(const protocol::Enroll& it) { return cat(" batch=", it.global_batch); }
std::string fields(const protocol::Mean& it) { return cat(" round=", it.exchange.round); }
std::string fields(const protocol::Abandon& it) { return cat(" round=", it.round); }
std::string fields(const protocol::Begun& it) { return cat(" round=", it.round); }
std::string fields(const protocol::RollCall& it) { return cat(" round=", it.round); }
std::string fields(const protocol::Report& it) { return cat(" next_step=", it.position.step); }
std::string fields(const protocol::ReplicaOffer& it) {
  return cat(" next_step=", it.position.step);
}
std::string fields(const protocol::Sketch& it) {
  return cat(" audit=", it.audit, " task=", it.task);
}

std::string fields(const protocol::Bucket& it) {
  return cat(" round=", it.exchange.round, " weight=", it.weight);
}

std::string fields(const protocol::Commit& it) {
  return cat(" round=", it.exchange.round, " weight=", it.weight);
}

std::string fields(const protocol::Audit& it) {
  std::string text = it.tasks.empty() ? "" : cat(" audit=", it.number);
  for (const auto& task : it.tasks) text += cat(" task", task.index, "=", fields(task.range));
  return text;
}

std::string fields(const protocol::Assign& it) {
  std::string text = cat(" round=", it.round, " step=", it.step);
  if (it.mode == protocol::Mode::Alone) text += " alone";
  for (const protocol::Part& part : it.parts) text += cat(" samples=", fields(part.range));
  if (it.replay) text += cat(" replays=", it.replay->round);
  return text + fields(it.audit);
}

// ---- from a run to its transcript ----

// Returns one line for each event at the coordinator, except heartbeats.
std::vector<std::string> events_of(const lockstep::Setup& setup) {
  std::vector<std::string> events;
  const auto tap = [&](Time now, const core::Input& input, const core::Outputs& outputs,
                       const core::RunStats&) {
    const std::string time = fixed(to_seconds(now), 3);
    const auto add = [&](const char* direction, NodeId peer, const protocol::Message& message) {
      if (std::holds_alternative<protocol::Ping>(message)) return;
      if (std::holds_alternative<protocol::Pong>(message)) return;
      events.push_back(cat(time, direction, to_string(peer), ": ", protocol::name_of(message),
                           std::visit([](const auto& it) { return fields(it); }, message)));
    };
    if (const auto* in = std::get_if<core::Received>(&input)) add(" from ", in->from, in->message);
    for (const core::Output& output : outputs) {
      if (const auto* out = std::get_if<core::Send>(&output)) add("   to ", out->to, out->message);
      if (const auto* log = std::get_if<core::Log>(&output))
        events.push_back(cat(time, " log: ", log->text));
    }
  };
  EXPECT_EQ(run(setup, {.tap = tap}).failure, "");
  return events;
}

// Keeps the comments and commands of a transcript, and replaces its events.
std::string replay(const std::string& transcript, const std::vector<std::string>& events) {
  std::string result;
  auto next = events.begin();
  std::istringstream lines(transcript);
  for (std::string line; std::getline(lines, line);) {
    if (line.starts_with(' ')) continue;
    result += line + "\n";
    if (line.empty() || line.starts_with('#')) continue;
    const bool shows = line.starts_with("show to ");
    EXPECT_TRUE(shows || line.starts_with("skip to ")) << "unknown command: " << line;
    const std::string wanted = line.substr(std::string_view("show to ").size());
    const auto found = std::find_if(next, events.end(), [&](const std::string& event) {
      return event.find(wanted) != std::string::npos;
    });
    EXPECT_TRUE(found != events.end()) << "no further event matches: " << line;
    if (!shows) next = found;
    while (shows && next != events.end() && next <= found) result += cat("    ", *next++, "\n");
  }
  return result;
}

void expect_transcript(const std::string& name, const lockstep::Setup& setup) {
  const std::string path = cat(PACELINE_TRANSCRIPTS, "/lockstep/", name);
  std::ifstream file(path);
  const std::string reviewed(std::istreambuf_iterator<char>(file), {});
  ASSERT_FALSE(reviewed.empty()) << path << " is missing";
  const std::string replayed = replay(reviewed, events_of(setup));
  if (std::ranges::count(::testing::internal::GetArgvs(), "--rewrite") > 0) {
    std::ofstream(path) << replayed;
  } else {
    EXPECT_EQ(reviewed, replayed) << path;
  }
}

// ---- the runs ----

// A batch has 12 samples. Worker 0 needs 0.6 s for a whole batch, and worker 1 needs 1.2 s.
lockstep::Setup two_workers() {
  lockstep::Setup setup{
      .run = {.workers = 2, .forces_sharing = true, .must_split = true},
      .program = {.global_batch = 12, .steps = 40, .epoch_steps = 40, .counts = false}};
  setup.cluster.speeds = {{.step = milliseconds(600)}, {.step = milliseconds(1200)}};
  return setup;
}

TEST(Transcript, Step) { expect_transcript("step.txt", two_workers()); }

TEST(Transcript, Stall) {
  lockstep::Setup setup = two_workers();
  setup.cluster.faults = {{.kind = Fault::Kind::Pause,
                           .node = worker_node({1}),
                           .at = milliseconds(4800),
                           .length = milliseconds(2000)}};
  expect_transcript("stall.txt", setup);
}

TEST(Transcript, Join) {
  lockstep::Setup setup = two_workers();
  setup.run.workers = 1;
  setup.cluster.hosts = {{}, {.joins = milliseconds(3000)}};
  expect_transcript("join.txt", setup);
}

TEST(Transcript, Audit) {
  lockstep::Setup setup = two_workers();
  setup.program.multiple = 1;  // The script can be audited.
  expect_transcript("audit.txt", setup);
}

}  // namespace transcript_test
}  // namespace paceline::sim::lockstep
