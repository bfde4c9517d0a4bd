#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/core/batch_split.h"
#include "paceline/core/machines.h"
#include "paceline/parameter_server/coordinator/samples/ledger.h"
#include "paceline/parameter_server/coordinator/strategy.h"
#include "paceline/protocol/messages.h"

// Processes start in any order, die and come back, and the coordinator has no model of its own. So
// the roster learns the model from the first worker, and gives each stay of a worker a number, its
// incarnation. Without that number, a late message of a dead process could count for its successor.
namespace paceline::parameter_server {

// The roster tracks the link, the process id and the silence of every process of the run. It also
// knows their common model, and how it is cut over the servers.
//
// Invariants:
//   (1) the first worker's model and data are the run's, and whoever has others is refused;
//   (2) one worker at a time is asked to give the servers their first parameters;
//   (3) incarnations are handed out in rising order, each once, over all workers;
//   (4) a process whose slot another one took never gets it back: two processes started for one
//       slot do not take turns.
class Roster {
 public:
  struct Server {
    bool up = false;               // Its link is up.
    std::uint64_t process_id = 0;  // 0 until the server registers.
    std::string address;
    Time since{};  // Time at which the link went up or down.
    Time heard{};
    bool has_spoken = false;  // A message has arrived on its present link.
    bool is_foreign = false;  // It has not shown on this link that it obeys this coordinator.
    bool initialised = false;
  };
  struct Evaluator {
    bool up = false;
    bool in = false;
    bool is_gone = false;       // Nobody waits for it any more.
    std::uint64_t attempt = 0;  // The Join::attempt with which it joined.
    Time heard{};
  };
  enum class JoinStatus : std::uint8_t {
    Admitted,  // The worker begins a new incarnation.
    Repeated,  // The current incarnation has repeated its request.
    Stale,     // An earlier request of the current process has arrived late.
    Replaced,  // The process has lost its slot to another one.
  };
  struct Answer {
    JoinStatus status = JoinStatus::Stale;
    Incarnation incarnation = 0;  // 0 if the status is Stale or Replaced.
  };

  Roster(const CoordinatorOptions& options, const Strategy& strategy);

  // ---- machines
  const core::Machines& machines() const { return machines_; }
  // The caller must remove the workers that are gone, and then call settle().
  core::Machines::Change update(std::vector<core::Machine> machines);
  void settle(const core::Machines::Change& change);
  // Time that the shards with their optimizer's state may need between here and their servers.
  Duration transfer_time() const;

  // ---- links. The roster ignores nodes that this run does not have.
  bool has(NodeId node) const;  // A worker counts also if its machine is absent.
  void connected(NodeId node, Time now);
  void disconnected(NodeId node, Time now);
  void heard(NodeId node, Time now);
  void start_timeouts(Time now);  // Each silence counts from this time.
  bool is_up(NodeId node) const;

  // ---- the model
  // The error says why the process does not fit into the run. The first worker that fits defines
  // the run's model and data.
  Status fits(NodeId from, const protocol::Join& join);
  // The caller must make sure that the first worker's model has a piece for each server.
  std::uint64_t max_shards(const protocol::Join& join) const;
  bool has_model() const { return !first_.tensors.empty(); }
  const core::BatchSplit& split() const { return split_; }
  bool has_variables() const { return has_variables_; }  // The script calls paceline.state().
  Epochs epochs() const { return {first_.dataset_size, last_position_, epoch_offset_}; }
  std::uint64_t parameter_count() const { return parameter_count_; }
  std::uint64_t dataset_size() const { return first_.dataset_size; }
  const std::vector<Tensor>& tensors() const { return first_.tensors; }
  const protocol::Profile& profile() const { return first_.profile; }
  const std::string& untrained() const { return first_.untrained; }
  std::string inputs() const { return {first_.inputs.begin(), first_.inputs.end()}; }
  const std::string& start() const { return start_; }                // See protocol::Join::start.
  std::vector<protocol::OptimizerConfig> optimizer_configs() const;  // For the servers.
  std::uint64_t shard_size(std::uint32_t server) const;              // floats
  // The newest state of the main script (script_states.h), or null.
  const Payload& script_state() const { return script_state_; }
  void set_script_state(Payload state) { script_state_ = std::move(state); }

  // ---- servers
  // Returns false if a new process has replaced the server, and so lacks its shard.
  bool registered(std::uint32_t server, const protocol::Register& message);
  void distrust(std::uint32_t server) { servers_[server].is_foreign = true; }
  bool initialised(std::uint32_t server);  // Returns false if that was known.
  const std::vector<Server>& servers() const { return servers_; }
  bool all_registered() const;
  bool all_initialised() const;  // All have parameters.
  // Returns null if the server is up to date, or if the model is not known yet.
  std::optional<protocol::Configure> configure(std::uint32_t server) const;
  std::uint64_t partition_samples() const;  // Requires a gradient code.

  // ---- workers
  // A process draws its id when it starts, and raises Join::attempt with each request to join. A
  // new request of a member ends its current incarnation.
  Answer admit(WorkerId worker, const protocol::Join& join, Time now);
  // The worker was just admitted, and goes on in an incarnation of an earlier coordinator.
  void adopt(WorkerId worker, Incarnation earlier);
  bool leave(WorkerId worker, Time now);         // Returns false if it was not in.
  void ended(WorkerId worker);                   // Its process has ended for good.
  void await(WorkerId worker, bool is_awaited);  // No effect once the worker has ended.
  bool has_ended(WorkerId worker) const { return workers_[worker.value].is_dead; }
  std::vector<WorkerId> ready_workers() const;
  std::uint32_t slots() const { return static_cast<std::uint32_t>(workers_.size()); }
  const std::string& fingerprint(WorkerId worker) const {
    return workers_[worker.value].fingerprint;
  }
  std::uint64_t reads_ahead(WorkerId worker) const { return workers_[worker.value].reads_ahead; }
  // The end of the last samples that the worker has pushed, or had begun when it joined.
  std::uint64_t reached(WorkerId worker) const { return workers_[worker.value].reached; }
  void reach(WorkerId worker, std::uint64_t position);
  // Whether the worker wants no part of this batch (protocol::Audited::absence).
  bool is_absent(WorkerId worker, std::uint64_t batch) const;
  void set_absence(WorkerId worker, protocol::Range batches);
  bool caches_model(WorkerId worker) const { return workers_[worker.value].caches_model; }
  bool is_short_of_memory(WorkerId worker) const {
    return workers_[worker.value].is_short_of_memory;
  }
  bool has_script_state(WorkerId worker) const { return workers_[worker.value].has_script_state; }
  Time empty_since() const { return empty_since_; }  // Valid if count() is 0.
  void ready(WorkerId worker);
  bool is_in(WorkerId worker) const { return incarnation(worker) != 0; }
  bool is_ready(WorkerId worker) const { return workers_[worker.value].ready; }
  bool is_remote(WorkerId worker) const { return !machines_.is_local(worker); }
  // Whether the run expects the worker, which is not ready yet.
  bool is_awaited(WorkerId worker) const {
    return !workers_[worker.value].ready && !workers_[worker.value].ended;
  }
  bool is_current(WorkerId worker, Incarnation incarnation) const {
    return incarnation != 0 && this->incarnation(worker) == incarnation;
  }
  Incarnation incarnation(WorkerId worker) const;  // 0 if the worker is not in.
  std::vector<WorkerId> members() const;           // Sorted by id.
  std::size_t count() const { return count_; }
  std::uint32_t ready_count() const { return ready_; }
  std::uint32_t awaited_count() const { return awaited_; }  // See is_awaited().
  std::uint64_t superstep_size() const;  // The samples of one step of every worker that is ready.
  bool all_ended() const;
  std::vector<WorkerId> silent(Time now, Duration limit) const;  // Members, sorted by id.

  // ---- the evaluator
  Evaluator& evaluator() { return evaluator_; }

  // Returns the answer to a Join, or null while servers are missing or the model is not known.
  std::optional<protocol::Welcome> welcome(NodeId node);
  // Returns the worker to ask for the first parameters, or null if nobody is to be asked now. It
  // chooses another worker if the last one is gone.
  std::optional<WorkerId> choose_initialiser();

  std::string missing() const;  // Names the servers and workers that have not come yet.

 private:
  struct Worker {
    bool up = false;
    bool ended = true;     // Nobody waits for it.
    bool is_dead = false;  // Its process has ended for good, or its machine is absent.
    bool ready = false;
    bool caches_model = false;
    bool has_script_state = false;
    bool is_short_of_memory = false;
    Incarnation incarnation = 0;  // 0 while the slot is empty.
    std::uint64_t process_id = 0;
    std::uint64_t attempt = 0;  // The Join::attempt that began this incarnation.
    std::uint64_t reads_ahead = 0;
    std::string fingerprint = {};
    std::uint64_t reached = 0;
    protocol::Range absence = {};
    Time heard{};
    std::vector<std::uint64_t> replaced = {};  // The last processes that lost this slot.
  };
  void set_state(Worker& worker, bool ready, bool ended);
  std::vector<std::uint64_t> cuts() const;
  Status fits(const std::vector<Tensor>& tensors) const;

  const CoordinatorOptions& options_;
  const Strategy& strategy_;
  core::Machines machines_;
  Incarnation last_incarnation_ = core::first_incarnation(options_.history.term);
  std::vector<Worker> workers_;
  std::vector<Server> servers_;
  Evaluator evaluator_;
  std::size_t count_ = 0;  // members
  std::uint32_t ready_ = 0;
  std::uint32_t awaited_ = 0;
  Time empty_since_{};
  std::optional<WorkerId> initialiser_;

  std::uint64_t parameter_count_ = 0;  // Floats. 0 until a worker has joined.
  std::uint64_t last_position_ = 0;    // See Epochs::last.
  std::uint64_t epoch_offset_ = 0;     // See Epochs::offset.
  protocol::Join first_;               // The first worker's request. Empty until it comes.
  std::string start_;                  // If the history has none, the first worker sets it.
  core::BatchSplit split_;
  bool has_variables_ = false;
  Payload script_state_;
};

}  // namespace paceline::parameter_server
