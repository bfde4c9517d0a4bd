#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "paceline/coding/code.h"
#include "paceline/core/gradient_source.h"
#include "paceline/core/io.h"
#include "paceline/optim/optimizer.h"
#include "paceline/parameter_server/decision_json.h"
#include "paceline/parameter_server/server/server.h"
#include "tests/sim/parameter_server/table_checker.h"
#include "tests/sim/parameter_server/view_checker.h"
#include "tests/sim/scenario.h"

// The checkers recompute a run's invariants (ARCHITECTURE.md) from its messages, decisions and
// parameters. A checker shares no code with what it checks. Each method returns the broken
// invariant, or an empty string.
namespace paceline::sim {

// A run makes a new gradient code when it has lost too many workers, or has got further ones.
struct CheckedCode {
  explicit CheckedCode(const protocol::Coding& coding);
  std::vector<std::uint32_t> slots_of(const std::vector<PushId>& pushes) const;

  std::unique_ptr<coding::GradientCode> linear;
  std::vector<WorkerId> ranks;  // The worker in each slot of the code. If empty, rank i has slot i.
  bool has_plain_pushes;        // See protocol::Coding.
};

// Checks invariant 1: the policy releases workers and applies pushes as its definition says.
class SyncChecker {
 public:
  // `code` is null in a run without a gradient code.
  explicit SyncChecker(const std::string& spec, std::shared_ptr<const CheckedCode> code = nullptr);
  void recode(std::shared_ptr<const CheckedCode> code) { code_ = std::move(code); }
  std::string check(const parameter_server::DecisionLine& line);

 private:
  struct Worker {
    Step clock = 0;
    bool released = false;
    std::uint64_t pushes = 0;  // in this superstep
    std::uint64_t quota = 0;   // 0 without a plan
    bool waiting = false;
    std::optional<PushId> last;
    std::uint64_t superstep = 0;      // Superstep in which its step began.
    std::map<WorkerId, Step> missed;  // Updates since its step began, by the worker that pushed.
    std::map<WorkerId, Step> since_release;  // The same since its last release.
    bool is_ahead = false;  // Its step has begun on the weights of the release before.

    bool is_running() const { return released || is_ahead; }
  };

  std::string check_event(const parameter_server::DecisionLine& line);
  std::string check_barrier(const sync::Decision& decision);
  std::string check_bsp(const parameter_server::DecisionLine& line);
  std::string check_coded(const parameter_server::DecisionLine& line);
  std::string check_quorum(const parameter_server::DecisionLine& line);
  std::string check_cancel(const sync::Decision& decision);
  bool can_decode(const std::set<PushId>& pushes) const;
  std::string check_elastic(const parameter_server::DecisionLine& line);
  std::string check_lead(const parameter_server::DecisionLine& line);
  std::string check_ringmaster(const parameter_server::DecisionLine& line);
  void note_update(WorkerId from);
  std::string check_gap(const parameter_server::DecisionLine& line);
  std::string take_plan(const std::vector<std::uint32_t>& plan);
  Step min_clock() const;

  std::string name_;
  Step low_ = 0;
  Step high_ = 0;
  std::shared_ptr<const CheckedCode> code_;
  std::map<WorkerId, Worker> workers_;  // The workers in the run.
  std::set<WorkerId> seen_;             // Workers that have ever joined.
  std::set<WorkerId> away_;             // Workers that may come back.
  bool was_away_ = false;               // The worker that leaves now was away.
  std::map<WorkerId, PushId> newest_;
  std::set<PushId> buffer_;
  bool planned_ = false;
  bool is_overdue_ = false;  // ElasticBSP's deadline has stopped a worker in this superstep.
  std::uint64_t superstep_ = 0;
};

// This oracle checks invariants 2, 4, 6 and 7. It carries out the coordinator's decisions with its
// own arithmetic, and it tracks every sample.
class UpdateChecker {
 public:
  // `code` is null in a run without a gradient code.
  UpdateChecker(const TestScenario& scenario, core::GradientSource& source,
                std::shared_ptr<const CheckedCode> code);
  void recode(std::shared_ptr<const CheckedCode> code) {
    code_ = std::move(code);
    is_recoded_ = true;
  }

  std::string decide(const protocol::Decide& decide);
  std::string leased(WorkerId worker, const protocol::Lease& lease);
  std::string computes(WorkerId worker, const core::Compute& compute, bool may_be_torn);
  // The worker computed `made` last.
  std::string pushed(std::uint32_t server, const protocol::Push& push, const Payload& payload,
                     const core::GradientComputed& made);
  void arrived(std::uint32_t server, const PushId& push);
  std::string complete(const PushId& push) const;  // Checks that all servers hold the push.
  std::string told(const PushId& push);            // The policy has heard of the push.
  void lost_a_worker() { is_calm_ = false; }       // A lost answer also counts as a lost worker.
  std::string served(std::uint32_t server, const protocol::Parameters& head,
                     const Payload& payload);
  std::string stepped(const parameter_server::Server& server, std::uint32_t index);
  // Another coordinator leads the run. A decision that no server has carried out is void. A worker
  // begins its step again, unless goes_on() names it.
  void taken_over() {
    is_new_coordinator_ = had_takeover_ = true;
    going_on_.clear();
  }
  void goes_on(WorkerId worker, const protocol::InFlight& in_flight) {
    going_on_[worker] = in_flight;
  }
  // New servers begin from `model`, with the optimizer's state of `whole`. Null is the beginning.
  std::string rolled_back(const core::Checkpoint* model, const core::Checkpoint* whole);
  Version version_after(std::uint64_t decision) const { return moments_.at(decision).version; }
  std::string at_end(const core::RunStats& stats, const std::vector<float>& parameters) const;

  const std::set<PushId>& dropped() const { return dropped_; }
  std::uint64_t merged_updates() const { return merged_updates_; }
  TableChecker& tables() { return tables_; }

 private:
  struct Step {
    protocol::Range superstep;           // samples of its superstep, under a code
    std::optional<std::uint64_t> first;  // Index of its first sample in Stream::positions.
    Version version = 0;                 // Newest version at its lease.
    std::uint64_t samples = 0;           // sample count in the push
    std::uint64_t taken = 0;             // samples used, including failed ones
    std::vector<Payload> gradient;       // The dense values, in one part for each server.
    std::vector<bool> arrived;
    bool is_told = false;    // The policy has heard of its push.
    Version applied_in = 0;  // version that the step made; 0: none
    bool is_pushed = false;
    bool is_early = false;  // Its gradient is from the weights of the step before.
    bool is_void = false;   // A rollback has undone this step.
    bool is_dropped = false;
    std::optional<double> unquantized_norm = {};  // Set for a quantized push.
    double norm = 0;                              // As its worker has computed it.
  };
  struct Calm {  // The servers' copy of the weights.
    Version number = 0;
    std::vector<float> parameters = {};
    std::optional<Version> restored = {};  // The version that has got these weights again.
  };
  struct Moment {  // The model had this state after a decision.
    Version version = 0;
    std::vector<float> parameters;
    std::vector<float> state;  // The optimizer's state.
    std::uint64_t samples = 0;
    std::size_t trail = 0;  // Index of its last sample in `trail_`.
    Calm calm = {};
  };
  // The applied samples of all moments form a tree, because a run may go back and branch off.
  struct Applied {
    std::size_t before = 0;
    std::uint64_t position = 0;
  };
  enum class SampleState : std::uint8_t { Free, Leased, Applied };

  std::string computes(WorkerId worker, const core::Compute& compute, const Step& step,
                       bool may_be_torn) const;
  std::string take_superstep(const PushId& push, const protocol::Lease& lease, Step& step);
  // One incarnation of a worker has leased these samples, in order.
  struct Stream {
    std::vector<std::uint64_t> positions;
    std::uint64_t pushed = 0;
  };
  std::string take(const PushId& push, const protocol::SampleStream& samples);
  void put(const PushId& push, std::uint64_t begin, std::uint64_t end, SampleState state);
  void give_back(const PushId& push, const Step& step);
  std::string check_script_end(const core::RunStats& stats) const;
  const optim::OptimizerConfig& optimizer() const {
    return scenario_.script ? scenario_.script->optimizer : scenario_.run.optimizer;
  }
  void put(std::uint64_t begin, std::uint64_t count, SampleState state);
  std::string apply(const protocol::Update& update);
  void restore();
  bool is_round() const;
  Moment now() const;
  const Moment* find(const core::Checkpoint* checkpoint) const;
  void cut_shards();
  void set(std::uint64_t position, SampleState state);
  void go_back_to(std::uint64_t decisions);
  void go_back_to(const Moment& then);
  std::string let_go_on(WorkerId worker, const protocol::InFlight& in_flight);
  std::uint64_t unit() const { return scenario_.script ? scenario_.script->positions : 1; }
  // A new code may have other supersteps, unless the data's partitions decide their size.
  bool may_have_rest() const {
    return is_recoded_ && had_takeover_ && scenario_.partition_sizes.empty();
  }
  bool has_rate(const protocol::Update& update, double usual) const;
  std::string check_part(const protocol::Update& update) const;
  bool may_merge() const;
  bool exceeds_a_step(const protocol::Update& update) const;
  double mean_norm(const protocol::Update& update) const;
  std::string check_rate(const protocol::Update& update) const;
  bool decodes() const { return code_ && !code_->has_plain_pushes; }
  void average(const protocol::Update& update, std::vector<float>& mean,
               std::vector<bool>& moves) const;
  std::string decode(const protocol::Update& update, std::vector<float>& mean);
  std::string check_groups(const protocol::Update& update) const;
  std::string check_sum(const protocol::Update& update, std::vector<float>& mean);
  std::string adopt(const parameter_server::Server& server, std::uint32_t index, Moment& moment);
  std::string clip(const protocol::Update& update, std::vector<float>& mean) const;
  void move(const std::vector<float>& mean, const std::vector<bool>& moves,
            const protocol::Update& update);
  std::span<const float> shard_of(const std::vector<float>& parameters, std::uint32_t server) const;
  std::span<const float> dense_of(const std::vector<float>& parameters, std::uint32_t server) const;
  std::vector<ShardPart> parts_of(std::uint32_t server) const;

  const TestScenario& scenario_;
  core::GradientSource& source_;
  TableChecker tables_;
  bool is_calm_;  // No worker has been lost so far.
  std::shared_ptr<const CheckedCode> code_;
  // The checker does not decode sketches. It compares the result within a tolerance, and then
  // continues from the server's parameters.
  bool is_low_rank_ = false;
  std::map<Version, float> moved_;   // Largest move of each version.
  std::vector<std::uint64_t> cuts_;  // Shard s covers [cuts_[s], cuts_[s + 1]).
  std::vector<float> parameters_;
  std::vector<float> velocity_;
  Calm calm_;
  std::unique_ptr<optim::Optimizer> adam_;
  Version version_ = 0;
  std::uint64_t samples_ = 0;    // samples applied
  std::uint64_t skipped_ = 0;    // samples skipped before the last decision
  std::uint64_t pushes_ = 0;     // pushes applied
  std::uint64_t staleness_ = 0;  // Sum over these pushes.
  std::map<Version, std::vector<float>> versions_;
  ViewChecker views_;
  std::vector<Moment> moments_;  // By the decision's number.
  std::vector<Moment> former_;   // Moments that the run has undone. The first is the beginning.
  std::vector<Applied> trail_{1};
  std::size_t last_applied_ = 0;
  std::vector<protocol::Decide> decides_;
  std::map<WorkerId, protocol::InFlight> going_on_;
  std::map<PushId, Step> steps_;
  std::map<std::pair<WorkerId, Incarnation>, Stream> streams_;
  std::vector<SampleState> sample_states_;  // By position in the run's stream.
  std::set<PushId> dropped_;
  std::vector<std::uint64_t> decided_;  // Decisions that each server has carried out.
  bool is_new_coordinator_ = false;     // The coordinator has decided nothing yet.
  bool had_takeover_ = false;
  bool is_recoded_ = false;
  bool has_early_steps_ = false;
  std::uint64_t merged_updates_ = 0;
};

}  // namespace paceline::sim
