#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "paceline/algo/coding/code.h"
#include "paceline/algo/optim/optimizer.h"
#include "paceline/core/decision_json.h"
#include "paceline/core/io.h"
#include "paceline/core/server/server.h"
#include "paceline/core/worker/gradient_source.h"
#include "paceline/sim/scenario.h"

// What a run promises (ARCHITECTURE.md, Promises), recomputed from what can be seen of it:
// messages, decisions, parameters. A checker shares no code with what it checks. Each gives the
// empty text, or what is broken.
namespace paceline::sim {

// Promise 1: who may go on, and what is applied, by the policy's definition.
class SyncChecker {
 public:
  // code: of the run, if it has one.
  explicit SyncChecker(const std::string& spec,
                       std::unique_ptr<coding::GradientCode> code = nullptr,
                       std::uint64_t local_steps = 1);
  std::string check(const core::DecisionLine& line);

 private:
  struct Worker {
    Step clock = 0;
    bool released = false;
    std::uint64_t pushes = 0;  // in this superstep
    std::uint64_t quota = 0;   // 0: none
    bool waiting = false;
    std::optional<PushId> last;
    std::uint64_t superstep = 0;  // that its step began in
    bool called = false;          // since its release
  };

  std::string check_event(const core::DecisionLine& line);
  std::string check_barrier(const sync::Decision& decision);
  std::string check_bsp(const core::DecisionLine& line);
  std::string check_coded(const core::DecisionLine& line);
  std::string check_quorum(const core::DecisionLine& line);
  std::string check_cancel(const sync::Decision& decision);
  bool can_decode(const std::set<PushId>& pushes) const;
  std::string check_elastic(const core::DecisionLine& line);
  std::string check_rounds(const core::DecisionLine& line);
  std::string check_gap(const core::DecisionLine& line);
  std::string read_quotas(const std::string& reason);
  Step min_clock() const;

  std::string name_;
  Step low_ = 0;
  Step high_ = 0;
  bool is_bounded_ = false;
  std::unique_ptr<coding::GradientCode> code_;
  std::map<WorkerId, Worker> workers_;  // those that are in
  std::set<WorkerId> away_;             // those that may come back
  bool was_away_ = false;               // who leaves now
  std::map<WorkerId, PushId> newest_;
  std::set<PushId> buffer_;
  bool planned_ = false;
  std::uint64_t superstep_ = 0;
};

// Promises 2, 4, 6 and 7: an oracle that carries out the coordinator's decisions with its own
// arithmetic, and knows of each sample where it is.
class UpdateChecker {
 public:
  // code: of the run, if it has one.
  UpdateChecker(const Scenario& scenario, core::GradientSource& source,
                std::unique_ptr<coding::GradientCode> code);

  std::string decide(const protocol::Decide& decide);
  std::string leased(WorkerId worker, const protocol::Lease& lease);
  std::string computes(WorkerId worker, const core::Compute& compute, bool may_be_torn);
  // made: what that worker computed last.
  std::string pushed(std::uint32_t server, const protocol::Push& push, const Payload& payload,
                     const core::GradientComputed& made);
  void arrived(std::uint32_t server, const PushId& push);
  std::string complete(const PushId& push) const;  // is it?
  std::string told(const PushId& push);            // the policy, that it is complete
  void lost_a_worker() { is_calm_ = false; }       // also one whose answers were lost on the way
  std::string served(std::uint32_t server, const protocol::Parameters& head,
                     const Payload& payload);
  std::string stepped(const core::Server& server, std::uint32_t index);
  // Its replica has taken its place, and may be a decision behind.
  void replaced(std::uint32_t server) { decided_[server] = 0; }
  // Another coordinator leads the run. What the last one decided and no server has carried out
  // never was, and who was computing begins again, unless it goes on.
  void taken_over() {
    is_new_coordinator_ = had_takeover_ = true;
    going_on_.clear();
  }
  void goes_on(WorkerId worker, const protocol::InFlight& underway) {
    going_on_[worker] = underway;
  }
  // A checkpoint of that version is written. The run may go back to it, with new servers.
  void saved(Version version);
  void rolled_back(Version version);
  std::string at_end(const core::RunStats& stats, const std::vector<float>& parameters) const;

  const std::set<PushId>& dropped() const { return dropped_; }

 private:
  struct Step {  // of one worker
    protocol::Lease lease;
    std::optional<std::uint64_t> first;  // with local steps: of its samples, in Life::positions
    Version version = 0;                 // the newest when it was leased
    std::uint64_t samples = 0;           // as pushed
    std::uint64_t taken = 0;             // with local steps: from `first` on
    std::uint64_t weight = 0;            // in the update that it was applied with
    std::vector<Payload> gradient;       // [servers] as pushed
    std::vector<bool> arrived;           // [servers]
    bool is_told = false;                // the policy, of its push
    Version applied_in = 0;              // the version that it made; 0: it is not applied
    bool is_pushed = false;
    bool is_void = false;  // the run has gone back to before it
    bool is_dropped = false;
  };
  struct Moment {  // after a decision
    Version version = 0;
    std::vector<float> parameters;
    std::vector<float> state;  // of the optimizer
    std::uint64_t samples = 0;
  };
  enum class Place : std::uint8_t { Free, Leased, Applied };

  std::string computes(WorkerId worker, const core::Compute& compute, const Step& step,
                       bool may_be_torn) const;
  std::string take(const PushId& push, const protocol::Lease& lease);
  // With local steps: all that was leased to a worker in that life, in order.
  struct Life {
    std::vector<std::uint64_t> positions;
    std::uint64_t pushed = 0;
  };
  std::string take_more(const PushId& push, const protocol::Lease& lease);
  void put(const PushId& push, std::uint64_t begin, std::uint64_t end, Place place);
  void give_back(const PushId& push, const Step& step);
  bool has_local_steps() const { return scenario_.run.local_steps > 1; }
  std::uint64_t batch_of(WorkerId worker) const;
  void put(std::uint64_t begin, std::uint64_t count, Place place);
  std::string apply(const protocol::Update& update);
  Moment now() const;
  void go_back_to(std::uint64_t decisions);
  void go_back_to(const Moment& then);
  std::string let_go_on(WorkerId worker, const protocol::InFlight& underway);
  std::string check_rate(const protocol::Update& update) const;
  std::string decode(const protocol::Update& update, std::vector<float>& mean);
  std::string check_sum(const protocol::Update& update, std::vector<float>& mean);
  std::string adopt(const core::Server& server, std::uint32_t index, Moment& moment);
  void move(const std::vector<float>& mean, const protocol::Update& update);
  std::span<const float> shard_of(const std::vector<float>& parameters, std::uint32_t server) const;
  // Samples of the first `workers` workers in a superstep.
  std::uint64_t batches_of(std::uint32_t workers) const;

  const Scenario& scenario_;
  core::GradientSource& source_;
  bool is_calm_;                                // so far
  std::unique_ptr<coding::GradientCode> code_;  // null: none
  // Sketches are put together by what a checker does not do again: then sums are looked at closely,
  // not to the bit, and what a server has is gone on with.
  bool is_low_rank_ = false;
  std::map<Version, float> moved_;   // by at most so much, under a low-rank code
  std::vector<std::uint64_t> cuts_;  // [servers + 1]: first float of each shard
  std::vector<float> parameters_;
  std::vector<float> velocity_;
  std::unique_ptr<optim::Optimizer> adam_;
  Version version_ = 0;
  std::uint64_t samples_ = 0;    // applied
  std::uint64_t set_aside_ = 0;  // samples, before the last decision
  std::uint64_t pushes_ = 0;     // applied
  std::map<Version, std::vector<float>> versions_;
  std::vector<Moment> moments_;  // by decision number, from 0
  std::map<Version, Moment> saved_;
  std::vector<protocol::Decide> decides_;
  std::map<WorkerId, protocol::InFlight> going_on_;
  std::map<PushId, Step> steps_;
  std::map<std::pair<WorkerId, Incarnation>, Life> lives_;
  std::vector<Place> places_;  // [samples of the run]
  std::set<PushId> dropped_;
  std::vector<std::uint64_t> decided_;  // [servers]: as seen last
  bool is_new_coordinator_ = false;     // it has decided nothing yet
  bool had_takeover_ = false;
};

}  // namespace paceline::sim
