#pragma once

#include <memory>

#include "paceline/lockstep/planner/planner_input.h"

// A cost model estimates how much sooner a plan reaches the result of the main worker alone.
// docs/explanation/speedup.md says how the benchmarks measure that.
namespace paceline::lockstep {

using Candidates = std::vector<Candidate>;

inline double real(std::uint64_t number) { return static_cast<double>(number); }

// Estimates what is the same in all modes. A worker that is not measured yet counts as being as
// fast as the fastest one.
struct Estimator {
  Estimator(const PlannerInput& given, std::span<const Candidate> candidates);

  sync::StepTime time_of(const Candidate& worker) const;
  Candidates members(const Plan& plan) const;
  bool is_remote(const Plan& plan) const;
  // Returns the seconds in which the worker's script copies and encodes for one round.
  double overhead(const Candidate& worker, Traffic traffic) const;
  // Returns the seconds by which an exchange of gradients would lengthen a step of these workers.
  double gradient_exchange(const Plan& plan) const;
  double gradient_wait(const Plan& plan) const;  // The same without the scripts' copies.

  const PlannerInput& input;
  Participation participation = input.user.participation();
  double fastest;  // Seconds of a whole batch on the fastest worker.
  double alone;    // The same on the main worker, if it is a candidate.
  Candidates all;  // The main worker is first. The best links follow, and among them the fastest.
};

// Makes and rates the plans of one mode. modes.cc has the implementations.
class CostModel {
 public:
  static std::unique_ptr<CostModel> of(protocol::Mode mode, const Estimator& estimator);
  explicit CostModel(const Estimator& estimator) : estimator_(estimator) {}
  virtual ~CostModel() = default;

  // Returns the plans for these workers, which are the first ones of `all`.
  virtual std::vector<Plan> plans(std::span<const Candidate> workers) const = 0;
  // Returns the plan with which the current shares could go on, if any.
  virtual std::optional<Plan> renew(Plan current) const = 0;
  virtual double step_seconds(const Plan& plan) const = 0;
  // Returns the average seconds that audits and the ends of epochs add to each step.
  virtual double amortized_overhead(const Plan&) const { return 0; }
  // Returns the seconds of one step without the network. `traffic` adds its copying and encoding.
  double compute(const Plan& plan, std::optional<Traffic> traffic = {}) const;
  // Returns the expected speed-up of learning, less change_seconds().
  double score(const Plan& plan) const;
  double change_seconds(const Plan& plan) const;  // Time for transfers, new sizes and a new group.
  // A worker that is not measured gets only as much work as it surely ends in time.
  virtual void begin_trial(Plan& plan) const;

 protected:
  // Returns the speed-up of learning if the steps come `speedup` times as fast. The constants fit
  // the worst task that we have measured.
  virtual double learning_speedup(const Plan&, double speedup) const { return speedup; }
  // Returns the size of the state transfer that the worker needs, in models.
  virtual double transfer_size(const Candidate& worker) const;

  // A plan that has lost a worker has lost its share too. A new rule may forbid a share.
  bool covers_its_steps(const Plan& plan) const;
  double busy_seconds(const Plan& plan, const Candidate& worker) const;  // in a step
  double regroup_seconds(const Plan& plan) const;
  double after_changes(const Plan& plan, double speedup) const;
  // Gives out the shares of an empty plan. It fails unless the main worker and another get a part.
  bool split(Plan& plan, std::span<const Candidate> workers, Participation participation,
             std::optional<Traffic> traffic = {}) const;
  Plan with_old_sizes(Plan plan) const;
  // Returns the workers that may be very slow, except one that trains on if nobody is measured.
  Candidates newcomers(const Plan& plan) const;

  const Estimator& estimator_;
  const PlannerInput& input_ = estimator_.input;
  const std::uint64_t global_batch_ = input_.batch.samples;
};

}  // namespace paceline::lockstep
