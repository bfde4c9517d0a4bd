#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "paceline/algo/optim/momentum.h"
#include "paceline/algo/optim/optimizer.h"
#include "paceline/algo/optim/schedule.h"
#include "paceline/algo/sync/policy.h"
#include "paceline/core/checkpoint.h"
#include "paceline/core/coordinator/decision_log.h"
#include "paceline/core/coordinator/evaluations.h"
#include "paceline/core/coordinator/ledger.h"
#include "paceline/core/coordinator/loss_mean.h"
#include "paceline/core/coordinator/roster.h"
#include "paceline/core/coordinator/server_set.h"
#include "paceline/core/io.h"
#include "paceline/core/push/codes.h"
#include "paceline/core/run_stats.h"

namespace paceline::core {

struct CoordinatorOptions {
  std::uint32_t workers = 1;
  std::uint32_t servers = 1;
  bool evaluator = false;
  std::uint64_t seed = 1;
  std::uint64_t samples = 0;     // the budget of the run; 0: epoch after epoch, until it is stopped
  std::uint64_t batch_size = 1;  // per worker and step
  std::vector<std::uint64_t> batch_sizes;  // [workers] instead of it; empty: the same for all
  optim::OptimizerConfig optimizer;
  double lr = 0.1;
  optim::LrScale lr_scale = optim::LrScale::PerSample;
  optim::MomentumScale momentum_scale = optim::MomentumScale::None;
  optim::Schedule schedule;
  std::uint64_t eval_every_samples = 0;   // 0: only at the end
  std::optional<double> target_accuracy;  // 0..1
  bool stop_at_target = false;
  Duration start_deadline = std::chrono::seconds(60);  // then it starts with those who are there
  Duration silence = std::chrono::seconds(15);        // of a worker, until the others go on without
  Duration place_grace = std::chrono::seconds(20);    // then the place of a lost worker is given up
  Duration server_grace = std::chrono::seconds(20);   // without a word of a server
  Duration worker_grace = std::chrono::seconds(20);   // without any worker
  Duration save_deadline = std::chrono::seconds(30);  // for the servers to give their shards
  Duration finish_deadline = std::chrono::seconds(60);  // for an evaluator that is not there
  Duration metrics_every = std::chrono::seconds(1);
  // Training begins as soon as that many workers are ready; the others join it. 0: all of them.
  std::uint32_t start_workers = 0;
  bool record_decisions = true;  // lines of decisions.jsonl
  // Gradient code with its options, of `workers` workers; its chance is `seed`'s. Empty: none. With
  // one the policy is bsp, and codes says what its superstep waits for.
  std::string code;
  // Local steps that a worker makes between two merges, on average. 1: every gradient is pushed,
  // and the servers apply `optimizer`. More: the workers apply it, and the servers apply `outer`
  // with `outer_lr` to the mean of the changes. Then there is no code. 0: the coordinator measures
  // the network, and chooses.
  std::uint64_t local_steps = 1;
  // Workers are scripts, which make their own steps. They read samples ahead, and cannot compute a
  // gradient before training begins.
  bool own_steps = false;
  // The policy of a run with so many local steps. Only where the coordinator or a script chooses
  // them.
  std::function<std::unique_ptr<sync::SyncPolicy>(std::uint64_t local_steps)> policy_for;
  optim::OptimizerConfig outer{.momentum = 0.9, .nesterov = true};
  double outer_lr = 0.7;
  // Workers make local steps while their pushes and the merged parameters are on their way.
  bool background = false;
  Compression compression = Compression::Float32;  // of pushes; without a code
  // While training, one each time that it was so long ago, or so many samples. 0: never.
  Duration checkpoint_every{};
  std::uint64_t checkpoint_every_samples = 0;
  std::shared_ptr<const Checkpoint> resume;  // the run goes on from there; null: it begins anew
  // Without `resume`: the workers' optimizer as the newest checkpoint has it, or null.
  Payload saved_optimizer;
  // Another coordinator has led this run, and has died: how many there were, and what the last one
  // said of the run. If the servers still live, they know where the run stands. Else it goes on
  // from `resume`.
  std::uint64_t term = 0;
  std::optional<RunStats> before;
  const CodeLibrary* codes = nullptr;  // null: a run without a code; outlives the coordinator
};

// The lives that coordinators before this one have counted come before that number.
constexpr Incarnation first_life(std::uint64_t term) { return term << 40U; }

// Leads a run: leases samples, asks the policy who may go on and what is applied, numbers its
// decisions, and ends the run with a saved model. Who is in the run (Roster), where the samples are
// (Ledger), the numbered decisions (DecisionLog) and the evaluations (Evaluations) are parts with
// invariants of their own.
//
// Invariants:
//   (1) a push is handed to the policy once, when every server holds it;
//   (2) a worker has at most one lease; what it had when it left goes back, unless its push is
//       complete: that one still counts;
//   (3) an update never moves the model further than a whole superstep would;
//   (4) once training has begun, the run ends with its model handed out (Final), unless a server is
//       lost;
//   (5) under a code, the samples of a superstep are leased together, to all, and applied together;
//   (6) with local steps, the samples that a push names are the first of its lease.
class Coordinator {
 public:
  // policy: not null; with options.code bsp. A code that cannot be made is a bug here: whoever
  // reads a configuration has checked it.
  Coordinator(CoordinatorOptions options, std::unique_ptr<sync::SyncPolicy> policy);

  Outputs step(Time now, const Input& input);
  void step(Time now, const Input& input, Outputs& outputs);  // adds to them

  // As of the last step.
  const RunStats& stats() const { return stats_; }
  // As of `now`, not before the last step, with the waits that are still open.
  RunStats stats_at(Time now) const;
  const Ledger& ledger() const { return ledger_; }
  std::uint64_t decisions() const { return log_.last(); }
  std::size_t undecided() const { return undecided_; }  // pushes, also those to come

 private:
  enum class State : std::uint8_t { Starting, Rehearsing, Training, Saving, Measuring, Done };
  enum class Place : std::uint8_t {
    Out,        // not in the policy
    Away,       // lost, and the policy keeps its place
    Held,       // in the policy, waits to be released
    Released,   // owes a push
    Cancelled,  // is told that its push is not wanted; out of the policy until it answers
    Drained,    // released, but there was no batch left: out of the policy until one comes back
  };
  struct Pending {  // a push that was released and is not decided
    PushId push;
    Batch batch;                     // under a code the superstep's
    std::vector<Batch> further;      // with local steps; all are known once it is complete
    std::vector<Batch> failed;       // and those that gave no gradient
    std::uint64_t samples = 0;       // that it stands for, once a server holds it
    std::uint64_t samples_then = 0;  // applied, when it was released
    Version version = 0;
    ServerSet held;
    bool complete = false;
  };
  // A push that nobody applies.
  struct Rehearsal {
    Batch batch;
    ServerSet held;
    std::optional<Duration> took;  // from the release until all servers held it
  };
  struct WorkerState {
    Place place = Place::Out;
    Time since{};  // away
    Step next_step = 0;
    protocol::Lease lease;  // the last one
    // With local steps: samples that it has and has not pushed, in the order in which it uses them.
    std::deque<Batch> samples;
    std::uint64_t reads_ahead = 0;          // as it said when it joined
    bool knows_of_more = false;             // it was told that there are others
    std::uint64_t pushed = 0;               // samples of this life that came before these
    std::uint64_t used = 0;                 // of these, as far as it has said
    std::pair<Step, std::uint64_t> made{};  // a step, and its local steps: as it said last
    std::optional<protocol::Lease> next;    // of the step that it may begin before its release
    std::optional<Rehearsal> rehearsal;
    std::optional<Time> waits_since{};  // its push is complete, and no release since
    bool was_idle = false;              // since its last Progress it has joined, or had no batch
    // Released and not decided: one, or, if it came back meanwhile, one of each life.
    std::vector<Pending> pending;
    Incarnation knows_optimizer = 0;   // that life needs no other worker's state any more
    Step clock = 0;                    // pushes counted, from the slowest's clock when it came in
    std::optional<Time> leaves_since;  // it has said goodbye, and its last push is on the servers
    std::optional<Time> named_silent;  // to the user, last
    std::string problem;               // why its last push stands for no samples
    // The first push that counts of a life which an earlier coordinator began. Incarnation 0: none.
    PushId kept;
    bool goes_on = false;        // it computes that push, and the policy has not released it yet
    std::uint32_t refusals = 0;  // links that broke on what was sent, since its last push
  };

  // coordinator.cc, coordinator_leave.cc: who comes and goes
  void on(const Started&);
  void on(const Received& received);
  void on(const PeerUp& up);
  void on(const PeerDown& down);
  void on(const TimerFired& fired);
  void on(const ProcessDied& died);
  void on(const SlotsAdded& added);
  void on(const StopRequested& stop);
  void on(const Saved& saved);
  void on(const SaveNow&);
  void on(const Minority& minority);
  template <typename Other>
  void on(const Other&) {}  // not for a coordinator

  void take(NodeId from, const protocol::Register& message);
  void take(NodeId from, const protocol::Join& join);
  void take(NodeId from, const protocol::Initialised&);
  void take(NodeId from, const protocol::Ready& ready);
  void take(NodeId from, const protocol::Ask& ask);
  void take(NodeId from, const protocol::Held& held);
  void take(NodeId from, const protocol::Decide& decide);
  void take(NodeId from, const protocol::Decided& decided);
  void take(NodeId from, const protocol::Progress& progress);
  void take(NodeId from, const protocol::Evaluated& evaluated);
  void take(NodeId from, const protocol::Parameters& parameters, const Payload& payload);
  void take(NodeId from, const protocol::OptimizerState& state, const Payload& payload);
  void take(NodeId from, const protocol::Failed& failed);
  void take(NodeId from, const protocol::Goodbye& goodbye);
  void take(NodeId from, const protocol::Ping& ping);
  void take(NodeId from, const protocol::Pong& pong);

  bool is_worker(NodeId node) const { return node.role == Role::Worker && roster_.has(node); }
  bool is_server(NodeId node) const { return node.role == Role::Server && roster_.has(node); }
  bool is_current(NodeId from, Incarnation incarnation);
  void refuse(NodeId node, const std::string& why);
  Status follow_wishes(const protocol::Join& join);
  void welcome(NodeId node);
  void welcome_all();
  void configure(std::uint32_t server);
  void start_if_ready();
  void start();
  void leave(WorkerId worker, std::optional<Failure> failure, bool for_good = false);
  void depart(WorkerId worker, bool for_good, bool died);
  void give_up(WorkerId worker);
  static Failure failure_of(NodeId node, FailureCause cause, std::string text);
  static std::string seconds_text(Duration duration);
  void note_failure(Failure failure);
  void explain_failure(Failure failure);
  void evaluator_left(Failure failure, bool returns);
  void end_without_server(const std::string& why);
  void end_if_nobody_is_left(const Failure& last);
  ExitCode exit_code_of_failures() const;
  void watch_the_start();

  // coordinator_watch.cc: who says nothing
  static constexpr Duration kTick = std::chrono::milliseconds(250);
  bool remind();
  void watch_the_servers();
  bool all_wait_for(const std::vector<WorkerId>& silent) const;
  void name_silent(WorkerId worker);
  void watch_the_workers();
  void watch_the_superstep();
  void ping();

  // coordinator_takeover.cc: after another coordinator
  void begin_after_another(RunStats before);
  bool is_taking_over() const { return options_.term > 0 && !left_.servers.empty(); }
  const protocol::Register& furthest_server() const;
  void read_the_servers();
  bool keep_life(WorkerId worker, const protocol::InFlight& in_flight);
  void end_kept_life(WorkerId worker);
  bool is_kept(const PushId& push) const;
  void plan_kept_samples();
  bool take_over();
  void drop_stray(const PushId& push);

  // coordinator_decide.cc: the life of a push
  void count(std::uint32_t server, const protocol::Held& held);
  void count_postponed();
  void feed(decltype(sync::Event::what) what);
  void carry_out(const sync::Event& event, const sync::Decision& decision);
  void apply(const sync::Apply& apply, protocol::Decide& decide);
  protocol::Update update_of(std::vector<const Pending*>& pushes);
  void settle(const Pending& pending);
  void settle_failed(const Batch& batch, const PushId& push);
  void note_contributions(const sync::Decision& decision);
  void log_epoch();
  // A sample of a script's run is one of its batches.
  std::string_view unit() const { return options_.own_steps ? " batches" : " samples"; }
  void give_back(const Pending& pending);
  std::uint64_t weight_of(const Pending& pending) const;
  void drop(const PushId& push, protocol::Decide& decide);
  void cancel(WorkerId worker, protocol::Decide& decide);
  void note_a_push_without_samples(WorkerId worker);
  double lr_after(std::uint64_t more) const;  // of the schedule, so many samples from now
  double lr_now() const { return lr_after(0); }
  std::uint64_t batch_size_of(WorkerId worker) const;
  std::uint64_t whole_superstep() const;
  std::optional<Batch> lease(WorkerId worker);
  void release(WorkerId worker, protocol::Decide& decide);
  void evaluate_if_due(protocol::Decide& decide);
  void ask_evaluation(protocol::Decide& decide, bool last);
  void issue(protocol::Decide decide);
  void send_lease(WorkerId worker);
  void resend(std::uint32_t server, std::span<const protocol::Decide> decisions);
  void drain(WorkerId worker);
  void recall_drained();
  void extend_ledger();

  // coordinator_local.cc: local steps
  bool has_local_steps() const { return local_steps_ > 1; }
  // A worker uses its samples one after the other, whatever step it is in.
  bool has_streams() const { return has_local_steps() || options_.own_steps; }
  std::uint64_t sample_count(WorkerId worker) const;
  std::uint64_t steps_in(WorkerId worker, std::uint64_t after) const;
  void lease_samples(WorkerId worker, std::uint64_t count);
  void lease_for_reading(WorkerId worker);
  void begin_local_steps(WorkerId worker);
  void lease_ahead(WorkerId worker);
  void send_samples(WorkerId worker);
  void send_samples(WorkerId worker, protocol::Lease lease);
  static std::vector<Batch> take_used(WorkerState& worker, std::uint64_t count);
  void take_pushed(WorkerId worker, Pending& pending, std::uint64_t failed);
  bool take_back_samples(WorkerId worker);
  bool note_local_steps(WorkerId worker, Step step, std::uint64_t steps, std::uint64_t used,
                        Duration took);
  bool is_far_ahead() const;
  bool keep_busy(WorkerId worker);
  void call(WorkerId worker);
  void wake_policy();
  Pending* pending_of(const PushId& push);
  void forget_pending(const PushId& push);
  void note_clock(const sync::Event& event);
  bool leave_clock(WorkerId worker);

  // coordinator_rehearse.cc: how many local steps?
  void rehearse();
  void end_rehearsal(protocol::Decide& decide);
  void rehearsed(const protocol::Held& held, std::uint32_t server);
  void choose_if_rehearsed();
  void choose_local_steps(double rate, double exchange);
  std::uint64_t most_local_steps() const;
  bool adapts_local_steps() const;
  void note_waiting(WorkerId worker, const protocol::Progress& progress);
  void adapt_local_steps();

  // coordinator_checkpoint.cc
  bool is_checkpoint_due() const;
  void begin_checkpoint(protocol::Decide& decide);
  void save_if_collected();
  void save_the_model(Checkpoint checkpoint);
  protocol::PolicyState policy_state() const;
  void go_on_from_checkpoint();
  void go_on_from(const protocol::RunProgress& standing, bool with_policy);
  void give_back(std::uint32_t server, const protocol::Configure& configure);

  // coordinator_finish.cc: the end, and what is said of the run
  void begin_last_merge(const StopRequested& stop);
  bool has_unpushed_steps(WorkerId worker) const;
  void end_if_merged();
  void begin_end(ExitCode exit_code, const std::string& why);
  void ask_for_the_last_evaluation();
  void finish_if_measured();
  void end(ExitCode exit_code, const std::string& why);
  void record_metrics();
  void record_evaluation(const EvaluationStats& evaluation);
  Time since_start() const { return stats_.training ? now_ - stats_.started : Time{}; }

  void send(NodeId to, protocol::Message message, Payload payload = nullptr);
  void log(Level level, std::string text);

  CoordinatorOptions options_;
  std::shared_ptr<const CodePlan> code_;  // null: none
  std::unique_ptr<sync::SyncPolicy> policy_;
  Outputs out_;
  Time now_{};
  State state_ = State::Starting;

  Roster roster_;
  Ledger ledger_;
  DecisionLog log_;
  Evaluations evaluations_;

  std::uint64_t local_steps_;  // 1: every gradient is pushed
  bool is_chosen_ = false;     // by a rehearsal
  bool is_warm_ = false;       // each worker has rehearsed once
  Time rehearsed_since_{};
  // Since the number of local steps was last looked at.
  struct Window {
    Time since{};
    std::uint64_t rounds = 0;
    Duration worked{};
    Duration waited{};
  } window_;
  struct Tried {
    Time at{};
    std::uint64_t too_few = 0;  // with so many local steps, workers waited for the network
    double waiting = 0;         // that share of their time
    bool is_new = false;        // nothing was seen yet of more steps
    bool is_in_vain = false;    // more steps did not help
  } tried_;
  bool is_limited_ = false;  // by the network, and that was said

  std::vector<WorkerState> workers_;
  std::uint32_t drained_ = 0;
  std::uint32_t away_ = 0;
  bool evaluator_gone_ = false;  // it was in, or its process ended, and it is not awaited any more
  Time waits_since_{};           // for all to be there
  // What another coordinator has left.
  struct Left {
    std::vector<protocol::Register> servers;              // [servers]
    std::map<std::uint64_t, protocol::Decide> decisions;  // the last ones
    std::set<PushId> pushes;                              // held, and never to be applied
    std::uint64_t samples = 0;                            // applied, as it said last
    std::uint64_t leased = 0;                             // as it said last
    std::set<WorkerId> workers;                           // that were in, and are not back yet
    std::map<WorkerId, protocol::Join> joins;             // answered once all servers are there
    bool is_read = false;                                 // where the servers stand
  } left_;
  std::optional<sync::State> resumed_;  // of the policy, which has not been told yet
  bool is_minority_ = false;
  std::map<std::pair<PushId, std::uint32_t>, protocol::Held> postponed_;  // by push and server
  Time nobody_since_{};
  Time reminded_{};
  Time ticked_{};
  Time pinged_{};
  std::uint64_t ping_number_ = 0;

  std::optional<Batch> superstep_;        // under a code: the samples of the running one
  Time stuck_since_{};                    // somebody owed a push
  std::size_t undecided_ = 0;             // pushes of all workers
  std::uint64_t failed_in_a_row_ = 0;     // pushes without samples, since the last one with some
  std::string first_problem_;             // of those
  std::map<Step, std::uint32_t> clocks_;  // clock -> workers that the policy knows at it
  std::deque<decltype(sync::Event::what)> events_;
  std::optional<Time> woken_at_;  // the policy, next
  bool feeding_ = false;
  std::uint64_t epochs_ = 0;  // that are over

  std::uint64_t script_ends_at_ = 0;          // position in the run's stream; 0: unknown
  std::optional<Time> last_merge_until_;      // set: no worker begins another round
  std::optional<StopRequested> stops_later_;  // once it has taken the run over, merged or saved it
  ExitCode end_code_ = ExitCode::Ok;          // how the run ends, once it does
  std::string end_why_;
  Time ending_since_{};

  // A checkpoint whose parts are on their way.
  struct Collected {
    std::uint64_t number = 0;
    std::uint64_t decision = 0;  // after which it is taken
    Time since{};
    std::optional<WorkerId> keeper;  // is to send the state of its optimizer
    Checkpoint checkpoint;
  };
  std::optional<Collected> collected_;
  std::uint64_t checkpoint_number_ = 0;
  std::uint32_t writing_ =
      0;  // checkpoints; until then everybody stays, so that it can be done again
  struct {
    Time at{};
    std::uint64_t samples = 0;
    Duration took{};   // to write it
  } checkpointed_;     // last
  Payload optimizer_;  // of a worker, for those that come; null: none is known
  // [servers] Before training: the Ping before they were given a part of options_.resume.
  std::vector<std::optional<std::uint64_t>> given_;

  LossMean losses_;
  optim::MeanStaleness staleness_;  // in updates
  optim::MeanStaleness behind_;     // in supersteps
  Time recorded_{};
  RunStats stats_;
};

}  // namespace paceline::core
