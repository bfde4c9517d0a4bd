#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/base/result.h"
#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"
#include "paceline/net/address.h"
#include "paceline/net/proxy.h"
#include "paceline/report/frame.h"
#include "paceline/runtime/frame_log.h"
#include "paceline/runtime/job.h"
#include "paceline/runtime/standby.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

// Other machines and commands reach a run through its proxy. Each request and each answer is a line
// of JSON.
namespace paceline::runtime {

inline constexpr std::string_view kLocalProxy = "127.0.0.1:0";  // Only this host reaches it.

// This is the run's side, in the coordinator's process. Anybody who has the token can send it
// requests.
class ControlService {
 public:
  struct Options {
    Job job;
    store::RunSpec config;
    // This counts the workers of all hosts. With 0 the spec's number holds.
    std::uint32_t workers = 0;
    std::function<std::string(NodeId)> address_of;      // See net::ProxyOptions.
    std::function<void(core::Input)> post;              // This passes an input to the coordinator.
    std::function<void(const std::string&)> on_notice;  // This shows a text to the user.
    // This host steps down for the leader at that address.
    std::function<void(const std::string&)> on_leader;
    std::function<void(std::uint32_t)> on_scale = {};  // The user wants this many servers.
  };
  static Result<std::unique_ptr<ControlService>> open(Options options);

  std::string address() const { return proxy_->address(); }
  // Sends what is queued, and refuses new connections. It first waits up to ten seconds for
  // followers that do not know of the end. They would take the leader for lost, and lead the run
  // again.
  void close(const core::RunStats& last) PACELINE_EXCLUDES(mutex_);
  void update(const core::RunStats& stats) PACELINE_EXCLUDES(mutex_);
  // `paceline status` gets this frame's status from now on.
  void update(const report::Frame& frame) PACELINE_EXCLUDES(mutex_);
  std::vector<std::string> hosts() PACELINE_EXCLUDES(mutex_);  // Each worker has an entry.

 private:
  explicit ControlService(Options options);
  std::string answer(const std::string& question, const std::string& from)
      PACELINE_EXCLUDES(mutex_);
  void watch_the_hosts() PACELINE_REQUIRES(mutex_);
  Status save() PACELINE_EXCLUDES(mutex_);
  std::string history() const;
  Status scale(std::uint32_t servers) PACELINE_EXCLUDES(mutex_);
  nlohmann::ordered_json reconcile(const nlohmann::ordered_json& other, const std::string& from)
      PACELINE_EXCLUDES(mutex_);
  Result<nlohmann::ordered_json> admit(const nlohmann::ordered_json& request,
                                       const std::string& from) PACELINE_EXCLUDES(mutex_);

  const Options options_;
  std::atomic<bool> is_stopping_ = false;
  Mutex mutex_;
  Condition follower_asked_;
  core::RunStats stats_ PACELINE_GUARDED_BY(mutex_);
  report::Json status_ PACELINE_GUARDED_BY(mutex_);
  FrameLog frames_ PACELINE_GUARDED_BY(mutex_);
  // This has an entry for each worker.
  std::vector<std::string> hosts_ PACELINE_GUARDED_BY(mutex_);
  Followers followers_ PACELINE_GUARDED_BY(mutex_);
  std::optional<Followers::Clock::time_point> minority_since_ PACELINE_GUARDED_BY(mutex_);
  net::Address here_ PACELINE_GUARDED_BY(mutex_);  // The proxy listens here.
  // This counts the failed attempts to reach a rival leader.
  int unreached_ PACELINE_GUARDED_BY(mutex_) = 0;
  std::string leader_ PACELINE_GUARDED_BY(mutex_);  // This is empty until this host steps down.
  std::unique_ptr<net::Proxy> proxy_;  // It is destroyed first, because it calls answer().
};

// ---- the other side ----

// The leader sends this to a host that may join.
struct Admission {
  Job job;                  // The follower's workers get this job.
  std::uint32_t first = 0;  // The follower's first worker has this rank.
  std::uint32_t size = 0;   // The run began with this many workers.
  std::string run;
  std::string config;  // This is the leader's RunSpec as TOML.
};
Result<Admission> request_slots(const net::JoinToken& proxy, std::uint32_t workers,
                                const std::string& script_sha256);
// Tells the leader that a worker of this host has ended.
Status report_death(const net::JoinToken& proxy, const core::ProcessDied& died);

// This host followed that run before it became a leader itself.
struct FormerRun {
  net::JoinToken proxy;
  std::string run;
};
enum class Reconciliation : std::uint8_t { Nobody, ItLeads, ItStepsDown };
// Asks the former leader whether it trains too. If it has trained fewer than `samples`, it steps
// down and its hosts join this one. This host began to lead at `begun`. The call takes at most two
// seconds.
Reconciliation reconcile(const FormerRun& former, std::uint64_t samples, std::uint64_t begun = 0);

// Returns what `paceline status --json` prints.
Result<nlohmann::ordered_json> ask_for_status(const net::JoinToken& proxy);
// measure_link() sends about a megabyte to the leader to measure this.
struct LinkSpeed {
  double answer_seconds = 0;
  double bytes_per_second = 0;
};
Result<LinkSpeed> measure_link(const net::JoinToken& proxy);
// Asks the run to move its parameters to this many servers.
Status ask_to_scale(const net::JoinToken& proxy, std::uint32_t servers);
// Asks the run to write a checkpoint now.
Status ask_to_save(const net::JoinToken& proxy);
// Asks the run to save its model and end.
Status ask_to_stop(const net::JoinToken& proxy);

std::string host_name();

// Writes the key into the run's folder, where commands find it. Only the owner can read the file.
// If `outside` is set, other hosts that share the disk use that address.
Status write_join_token(const store::RunFolder& folder, const net::JoinToken& key,
                        const std::string& outside = {});
// Returns Code::NotFound if the run is over.
Result<net::JoinToken> read_join_token(const store::RunFolder& folder);
void remove_join_token(const store::RunFolder& folder);

}  // namespace paceline::runtime
