#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/algo/optim/optimizer.h"
#include "paceline/core/coordinator/ledger.h"
#include "paceline/core/coordinator/membership.h"
#include "paceline/core/push/codes.h"
#include "paceline/protocol/messages.h"

namespace paceline::core {

struct Optimizers {
  optim::OptimizerConfig servers;
  std::optional<optim::OptimizerConfig> workers = {};  // null: they make no local steps
};

struct RosterOptions {
  std::uint32_t workers = 1;
  std::uint32_t servers = 1;
  std::uint64_t seed = 1;
  Optimizers optimizers;
  std::shared_ptr<const CodePlan> code;  // null: none
  Compression compression = Compression::Float32;
  bool is_resumed = false;  // The first parameters come from a checkpoint, not from a worker.
  Incarnation after = 0;    // Earlier coordinators have numbered the incarnations up to this one.
  std::string start = {};   // Where the run began (Join::start). Empty: the first worker says it.
};

// Who is in the run: links, lives and silence of every process, and the model that they have in
// common, which is cut over the servers.
//
// Invariants: (1) the first worker's model and data are the run's, and whoever has others is
// refused; (2) one worker at a time is asked to give the servers their first parameters.
class Roster {
 public:
  struct Server {
    bool up = false;         // its link
    std::uint64_t life = 0;  // 0: never registered
    std::string address;
    Time since{};  // up or down
    Time heard{};
    bool initialised = false;
    bool changes_rule = false;  // it has parameters, and an update rule that is out of date
  };
  struct Evaluator {
    bool up = false;
    bool in = false;
    bool is_gone = false;       // Nobody waits for it any more.
    std::uint64_t attempt = 0;  // of the Join that it came in with
    Time heard{};
  };
  using Verdict = Membership::Verdict;

  explicit Roster(RosterOptions options);

  // ---- links: a node that this run does not have changes nothing
  bool has(NodeId node) const;
  void connected(NodeId node, Time now);
  void disconnected(NodeId node, Time now);
  void heard(NodeId node, Time now);
  void forgive_silence(Time now);  // this process was frozen, and what was said is yet to be read
  bool is_up(NodeId node) const;

  // ---- the model
  // Why that process does not fit into the run, in words. The first worker that fits is the
  // measure.
  Status fits(NodeId from, const protocol::Join& join);
  bool has_model() const { return !tensors_.empty(); }
  bool has_workers_optimizers() const { return !rules_.empty(); }  // The servers apply these.
  Epochs epochs() const { return {dataset_size_, last_position_}; }
  std::uint64_t parameter_count() const { return parameter_count_; }
  std::uint64_t dataset_size() const { return dataset_size_; }
  const std::vector<Tensor>& tensors() const { return tensors_; }
  const std::string& inputs() const { return inputs_; }
  const std::string& start() const { return start_; }    // as protocol::Welcome
  std::vector<protocol::OptimizerConfig> rules() const;  // of the servers' optimizer
  std::uint64_t shard_size(std::uint32_t server) const;  // floats

  // ---- servers
  // False: another process than before took its place, without what that one held.
  bool registered(std::uint32_t server, const protocol::Register& message);
  bool initialised(std::uint32_t server);  // False: that was known.
  const std::vector<Server>& servers() const { return servers_; }
  bool all_registered() const;
  bool all_initialised() const;  // with the rule of the run
  // Nothing if it has its parameters, or if it is not known yet how the model is cut.
  std::optional<protocol::Configure> configure(std::uint32_t server) const;

  // The servers must be configured anew.
  void use(const Optimizers& optimizers);

  // ---- workers
  Membership::Admission admit(WorkerId worker, const protocol::Join& join, Time now);
  // The worker was just admitted, and goes on in an incarnation of an earlier coordinator.
  void adopt(WorkerId worker, Incarnation earlier);
  bool leave(WorkerId worker, Time now);  // False: it was not in.
  void ended(WorkerId worker);            // Its process has ended for good.
  void add_slots(std::uint32_t count);    // Their workers may come, or not.
  std::uint32_t slots() const { return static_cast<std::uint32_t>(workers_.size()); }
  std::uint64_t reads_ahead(WorkerId worker) const { return workers_[worker.value].reads_ahead; }
  bool caches_model(WorkerId worker) const { return workers_[worker.value].caches_model; }
  Time empty_since() const { return empty_since_; }  // if count() is 0
  void ready(WorkerId worker);
  bool is_in(WorkerId worker) const { return members_.is_in(worker); }
  bool is_ready(WorkerId worker) const { return workers_[worker.value].ready; }
  bool is_remote(WorkerId worker) const { return worker.value >= own_workers_; }  // on another host
  // It has not come yet, and its process was not seen to end.
  bool is_awaited(WorkerId worker) const {
    return !workers_[worker.value].ready && !workers_[worker.value].ended;
  }
  bool is_current(WorkerId worker, Incarnation life) const {
    return members_.is_current(worker, life);
  }
  Incarnation incarnation(WorkerId worker) const { return members_.incarnation(worker); }
  std::vector<WorkerId> members() const { return members_.members(); }
  std::size_t count() const { return members_.count(); }
  std::uint32_t ready_count() const { return ready_; }
  std::uint32_t awaited_count() const { return awaited_; }  // neither ready nor seen to end
  bool all_ended() const;
  std::vector<WorkerId> silent(Time now, Duration limit);

  // ---- the evaluator
  Evaluator& evaluator() { return evaluator_; }

  // Answer to a Join; nothing while servers are missing, or the model is not known.
  std::optional<protocol::Welcome> welcome(NodeId node);
  // The worker that is to initialise the servers: another one if the last is gone. None: not now.
  std::optional<WorkerId> choose_initialiser();

  std::string missing() const;  // servers and workers that have not come yet, for people

 private:
  struct Worker {
    bool up = false;
    bool ended = false;
    bool ready = false;
    bool caches_model = false;
    std::uint64_t attempt = 0;  // of the Join that this incarnation began with
    std::uint64_t reads_ahead = 0;
  };
  void set_state(Worker& worker, bool ready, bool ended);
  bool all_have_parameters() const;
  std::vector<std::uint64_t> cuts() const;
  Status fits(const std::vector<Tensor>& tensors) const;

  RosterOptions options_;
  const std::uint32_t own_workers_;  // those after them are on other hosts
  Membership members_;
  std::vector<Worker> workers_;
  std::vector<Server> servers_;
  Evaluator evaluator_;
  std::uint32_t ready_ = 0;
  std::uint32_t awaited_;
  Time oldest_heard_{};  // every member was heard of since then
  Time empty_since_{};
  std::optional<WorkerId> initialiser_;

  std::uint64_t parameter_count_ = 0;  // floats in the flat vector; 0: nobody said yet
  std::uint64_t dataset_size_ = 0;
  std::uint64_t last_position_ = 0;  // as Epochs has it
  std::vector<Tensor> tensors_;      // empty: nobody said yet
  std::string inputs_;
  std::string start_;
  std::string untrained_;
  std::string policy_;
  std::optional<std::uint64_t> local_steps_;
  std::vector<protocol::OptimizerConfig> rules_;  // as protocol::Join
};

}  // namespace paceline::core
