#pragma once

#include <algorithm>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/core/push/push.h"

namespace paceline::core {

struct WorkerOptions {
  WorkerId id;
  std::string coordinator;                            // its address
  std::uint64_t life = 1;                             // drawn once a process, not 0
  std::uint64_t parameter_count = 0;                  // floats
  std::uint64_t dataset_size = 0;                     // training samples
  std::vector<Tensor> tensors;                        // GradientSource::tensors()
  std::string inputs;                                 // as protocol::Join
  std::uint64_t reads_ahead = 0;                      // as protocol::Join
  std::string untrained = {};                         // as protocol::Join
  std::vector<protocol::OptimizerConfig> rules = {};  // as protocol::Join
  std::string policy = {};                            // as protocol::Join
  std::optional<std::uint64_t> local_steps = {};      // as protocol::Join
  std::string start = {};                             // as protocol::Join
  std::uint64_t max_steps = 0;                        // as protocol::Join
  bool own_steps = false;                             // TrainerInfo::keeps_optimizer
  std::size_t state_vectors = 0;                      // of Trainer::optimizer_start()
  std::vector<float> state_scalars = {};              // the same
  const CodeLibrary* codes = nullptr;  // outlives the worker; null: a run with a code is refused
  Duration step_floor{};               // no gradient takes less: a slow machine on a fast one
  Duration retry = std::chrono::seconds(1);  // first repetition; doubles up to retry_max
  Duration retry_max = std::chrono::seconds(8);
  // Without the coordinator, or a link to a server. At least as long as the coordinator waits for a
  // server, so that it names the lost server first.
  Duration give_up = std::chrono::seconds(60);
};

// Computes gradients. It begins a step when it has a lease for the step and every server has sent
// the step's parameters. It computes, pushes to all servers, and waits for the next parameters.
// With local steps it computes several batches of a step, as many as the lease says. Each tick
// repeats what is still unanswered, so any message may be lost.
//
// Without its coordinator it finishes the steps that it has begun, and begins no others. The next
// Welcome says whether they count.
//
// Invariants:
//   (1) at most one push is being made, at most one is unanswered;
//   (2) a push is kept until every server has it or the run has moved past it. The parameters of
//   the
//       next step prove that;
//   (3) what belongs to an earlier life is ignored;
//   (4) the maker keeps what the last push was made of until the next step begins: a server may ask
//       for more of it.
class Worker {
 public:
  // pool: outlives the worker.
  Worker(WorkerOptions options, BufferPool& pool);

  Outputs step(Time now, const Input& input);
  void step(Time now, const Input& input, Outputs& outputs);  // adds to them

  // With local steps: the samples of this life that it has not used, as the coordinator said last.
  const protocol::Lease& samples() const { return samples_; }

 private:
  struct Server {
    std::string address;
    std::uint64_t count = 0;  // floats of its shard
    std::size_t bytes = 0;    // of the parameters that it sends
    bool up = false;
    Time since{};              // up or down
    Payload initial;           // to be acknowledged; null: none
    bool initialised = false;  // it said so, over this link
    Payload parameters;        // of the next step; null: missing
    protocol::Parameters head;
    std::uint64_t ping = 0;                    // number of the last one to it
    std::optional<PushPart> pushed;            // null: it has the last push
    std::optional<protocol::Extend> question;  // to be answered
  };

  void on(const Started&);
  void on(const Received& received);
  void on(const PeerUp& up);
  void on(const PeerDown& down);
  void on(const TimerFired& fired);
  void on(const GradientComputed& computed);
  void on(const MoreComputed& computed);
  void on(const OptimizerRead& read);
  void on(const StopRequested& stop);
  template <typename Other>
  void on(const Other&) {}  // not for a worker

  void take(NodeId from, const protocol::Welcome& welcome);
  void take(NodeId from, const protocol::Expelled& expelled);
  void take(NodeId from, const protocol::Initialised&);
  void take(NodeId from, const protocol::Lease& lease);
  void take(NodeId from, const protocol::Parameters& parameters, const Payload& payload);
  void take(NodeId from, const protocol::PushAck& ack);
  void take(NodeId from, const protocol::PushMissing& missing);
  void take(NodeId from, const protocol::PushRefused& refused);
  void take(NodeId from, const protocol::Dropped& dropped);
  void take(NodeId from, const protocol::Extend& extend);
  void take(NodeId from, const protocol::KeepOptimizer& keep);
  void take(NodeId from, const protocol::OptimizerState& state, const Payload& payload);
  void take(NodeId from, const protocol::Ping& ping);
  void take(NodeId from, const protocol::Pong& pong);
  void take(NodeId from, const protocol::Finish& finish);

  Server* server_of(NodeId node);
  Server* server_that_lacks(const PushId& push, NodeId node);
  bool is_idle() const;
  bool uses_stream() const { return options_.own_steps || maker_->makes_local_steps(); }
  bool lacks_parameters(const Server& server) const {
    const bool waits = local_.is_open ? ready_ && !local_.is_merged : is_idle();
    return waits && !server.parameters;
  }
  void join();
  void send_join();
  void do_without_coordinator();
  protocol::InFlight in_flight() const;
  void note_samples(const protocol::Lease& lease);
  void note_begun(protocol::Lease lease, std::uint64_t used);
  void abandon();
  bool settle(const protocol::Welcome& welcome);
  void initialise();
  void ready_if_prepared();
  void go_on();
  std::optional<Compute> next_compute();
  std::optional<Compute> next_local_step();
  protocol::Range next_local_batch(std::uint64_t size);
  // Whose parameters come next: the next one's, or those of the step that it has begun without.
  Step awaited_step() const { return next_step_ - (local_.is_open && !local_.is_merged ? 1 : 0); }
  bool has_parameters() const {
    return std::ranges::all_of(servers_, [](const Server& s) { return !!s.parameters; });
  }
  void take_parameters(Compute& compute);
  void take_back_batch(std::uint64_t samples);
  void finish_batch();
  void push(GradientComputed& computed);
  void push_to(std::uint32_t server);
  void ask_for_samples();
  void ask_again();
  void ask_again_from(std::uint32_t server, bool link_is_new);
  void make_up_for(std::uint32_t server);
  void leave_if_drained();
  void leave(bool has_pushed);
  void progressed() {
    retry_wait_ = options_.retry;
    asked_ = now_;
  }
  void fail(ExitCode exit_code, const std::string& why);
  void send(NodeId to, protocol::Message message, Payload payload = nullptr);

  WorkerOptions options_;
  BufferPool& pool_;
  Outputs out_;
  Time now_{};
  bool stopped_ = false;

  std::uint64_t attempt_ = 0;
  Incarnation incarnation_ = 0;  // 0: not in the run
  bool coordinator_up_ = false;
  bool is_welcome_ = false;  // its last Join is answered
  Time coordinator_heard_{};
  std::vector<Server> servers_;
  std::shared_ptr<PushMaker> maker_;  // of this life
  bool ready_ = false;

  Step next_step_ = 0;  // that has not begun
  // Of the step before, which goes on while it is open.
  struct LocalSteps {
    bool is_open = false;
    bool is_merged = true;      // it has the parameters of that step
    bool is_cut_short = false;  // a batch failed or was declined: those before are pushed
    std::uint64_t made = 0;     // with the one that is being computed
  };
  LocalSteps local_;
  protocol::Lease samples_;     // the newest lease: those that are not used yet
  std::uint64_t used_ = 0;      // samples of this life, with the batch that is being computed
  std::uint64_t unpushed_ = 0;  // of them, since the last push
  std::vector<protocol::Lease> leases_;   // of steps to come, each from its step on
  bool computing_ = false;                // the other thread is busy, also for an earlier life
  bool is_wanted_ = false;                // what it computes
  bool is_last_ = true;                   // a push follows
  bool has_model_ = false;                // it has computed in this life
  Time began_{};                          // the batch that it computes
  Time floor_{};                          // the last step is not done before
  std::optional<GradientComputed> done_;  // waits for the floor
  Duration held_{};                       // how long the last step waited for the floor
  protocol::Push pushed_;                 // the last push
  std::optional<std::uint64_t> keeps_;    // its optimizer's state is asked for, for that checkpoint

  // For a coordinator that takes over, as protocol::InFlight has them.
  std::vector<protocol::Lease> begun_;
  std::vector<protocol::Range> stream_;  // with local steps
  std::uint64_t before_stream_ = 0;      // samples of this life
  std::uint64_t computed_ = 0;           // the same

  std::optional<Time> idle_since_;  // it has computed in this life, and has nothing to compute
  Duration waited_{};               // idle, since the last Progress
  std::uint64_t pushed_bytes_ = 0;  // since the last Progress
  std::uint64_t pulled_bytes_ = 0;

  std::optional<StopRequested> leaving_;  // once it has pushed what it has begun
  Time leaving_since_{};

  Time ticked_{};
  Duration retry_wait_;
  std::uint64_t pings_ = 0;
  Time asked_{};
};

}  // namespace paceline::core
