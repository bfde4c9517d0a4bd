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
#include "paceline/net/address.h"
#include "paceline/net/gate.h"
#include "paceline/report/throughput.h"
#include "paceline/runtime/job.h"
#include "paceline/runtime/standby.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

// How other machines and commands speak with a run: through its gate, a line of JSON each way.
namespace paceline::runtime {

inline constexpr std::string_view kLocalGate = "127.0.0.1:0";  // for commands on this host

// The run's side, in the coordinator's process. What it is asked comes from whoever has the token.
class Entrance {
 public:
  struct Options {
    Job job;
    store::RunSpec config;
    std::uint32_t workers = 0;  // of all hosts so far; 0: those of the configuration
    std::function<std::string(NodeId)> address_of;      // as net::GateOptions
    std::function<void(core::Input)> post;              // to the coordinator
    std::function<void(const std::string&)> on_notice;  // for the user
    // Another host leads the run, at that address, and this one gives way.
    std::function<void(const std::string&)> on_leader;
    std::function<void(std::uint32_t)> on_scale = {};  // to so many servers
  };
  static Result<std::unique_ptr<Entrance>> open(Options options);

  std::string address() const { return gate_->address(); }
  // Lets the last words of the run out, and nobody in any more. It first waits up to ten seconds
  // for hosts that do not know of the end: they would take the run for lost, and lead it again.
  void close(const core::RunStats& last) PACELINE_EXCLUDES(mutex_);
  void update(const core::RunStats& stats) PACELINE_EXCLUDES(mutex_);
  std::string throughput() PACELINE_EXCLUDES(mutex_);  // a line for people

 private:
  explicit Entrance(Options options);
  std::string answer(const std::string& question, const std::string& from)
      PACELINE_EXCLUDES(mutex_);
  void watch_the_hosts() PACELINE_REQUIRES(mutex_);
  Status scale(std::uint32_t servers) PACELINE_EXCLUDES(mutex_);
  nlohmann::ordered_json reconcile(const nlohmann::ordered_json& other, const std::string& from)
      PACELINE_EXCLUDES(mutex_);
  Result<nlohmann::ordered_json> admit(const nlohmann::ordered_json& request,
                                       const std::string& from) PACELINE_EXCLUDES(mutex_);

  const Options options_;
  std::atomic<bool> is_stopping_ = false;
  Mutex mutex_;
  Condition follower_asked_;
  report::Throughput throughput_ PACELINE_GUARDED_BY(mutex_);
  std::vector<std::string> hosts_ PACELINE_GUARDED_BY(mutex_);  // of each worker
  Followers followers_ PACELINE_GUARDED_BY(mutex_);
  std::optional<Followers::Clock::time_point> minority_since_ PACELINE_GUARDED_BY(mutex_);
  net::Address here_ PACELINE_GUARDED_BY(mutex_);   // the gate's
  int unreached_ PACELINE_GUARDED_BY(mutex_) = 0;   // how often the other run's host was
  std::string leader_ PACELINE_GUARDED_BY(mutex_);  // as on_leader; empty: this run leads
  std::unique_ptr<net::Gate> gate_;                 // goes first: it calls answer()
};

// ---- the other side ----

// A host's way into a run.
struct Admission {
  Job job;                  // for its workers
  std::uint32_t first = 0;  // number of the first of them
  std::uint32_t size = 0;   // workers that the run was started with
  std::string run;          // name
  std::string config;       // TOML
};
Result<Admission> request_slots(const net::GateKey& gate, std::uint32_t workers,
                                const std::string& script_sha256);
// A worker of this host has ended.
Status report_death(const net::GateKey& gate, const core::ProcessDied& died);

// A run that this host has helped, before it led the run itself.
struct FormerRun {
  net::GateKey gate;
  std::string run;  // name
};
enum class Reconciliation : std::uint8_t { Nobody, ItLeads, ItStepsDown };
// Does that run train there? If it has fewer samples than those it gives way, and its hosts join
// the run here. begun: with how many samples this host began to lead. Takes two seconds at most.
Reconciliation reconcile(const FormerRun& former, std::uint64_t samples, std::uint64_t begun = 0);

// What `paceline status --json` prints. saves: the run writes a checkpoint now, or soon.
Result<nlohmann::ordered_json> ask_for_status(const net::GateKey& gate, bool saves = false);
// How fast the network is between this host and the run's. Sends about a megabyte.
struct LinkSpeed {
  double answer_seconds = 0;
  double bytes_per_second = 0;
};
Result<LinkSpeed> measure_link(const net::GateKey& gate);
// The run moves its parameters to so many servers.
Status ask_to_scale(const net::GateKey& gate, std::uint32_t servers);
// The run saves its model, and ends.
Status ask_to_stop(const net::GateKey& gate);

std::string host_name();

// In the run's folder, readable by its owner alone: so commands on this host find the run.
// outside: the address for other hosts, which may share the disk; empty: the same.
Status write_gate_key(const store::RunFolder& folder, const net::GateKey& key,
                      const std::string& outside = {});
// Code::NotFound if that run has none, as it is over.
Result<net::GateKey> read_gate_key(const store::RunFolder& folder);
void remove_gate_key(const store::RunFolder& folder);

}  // namespace paceline::runtime
