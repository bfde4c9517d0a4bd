#pragma once

#include <chrono>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <variant>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/base/time.h"

// This file draws how long a worker's steps take, for randomized simulation and the simulator.
namespace paceline::sim {

struct Constant {
  Duration value{};
  bool operator==(const Constant&) const = default;
};
struct Uniform {  // Draws from [low, high].
  Duration low{};
  Duration high{};
  bool operator==(const Uniform&) const = default;
};
// A Normal is drawn again until it is above 0. So a large sigma raises its mean above `mean`.
struct Normal {
  Duration mean{};
  Duration sigma{};
  bool operator==(const Normal&) const = default;
};
struct Lognormal {
  Duration mean{};   // The mean of the step itself.
  double sigma = 0;  // The standard deviation of the step's logarithm.
  bool operator==(const Lognormal&) const = default;
};
struct Exponential {  // Adds an exponential tail to a constant.
  Duration mean{};    // Including the constant.
  Duration min{};     // The constant, at most `mean`.
  bool operator==(const Exponential&) const = default;
};
struct Pareto {
  Duration scale{};  // The shortest step.
  double alpha = 2;  // Above 1. The mean is scale * alpha / (alpha - 1).
  bool operator==(const Pareto&) const = default;
};
struct Trace {                                         // Repeats recorded steps in order.
  std::shared_ptr<const std::vector<Duration>> steps;  // At least one.
  std::size_t once = 0;  // First steps that the repetitions skip, but never all.
  bool operator==(const Trace& other) const { return *steps == *other.steps && once == other.once; }
};
Trace trace_of(std::vector<Duration> steps, std::size_t once = 0);

struct Distribution {
  std::variant<Constant, Uniform, Normal, Lognormal, Exponential, Pareto, Trace> of;

  // A plain duration is a constant one: Speed{.step = milliseconds(60)}.
  template <typename Rep, typename Period>
  Distribution(std::chrono::duration<Rep, Period> step) : of(Constant{step}) {}
  template <typename Kind>
    requires(!std::same_as<Kind, Distribution> && std::constructible_from<decltype(of), Kind>)
  Distribution(Kind kind) : of(std::move(kind)) {}

  bool operator==(const Distribution&) const = default;
};

// Returns the mean. For a Normal it ignores the truncation.
Duration mean_of(const Distribution& distribution);

// Steps that begin in [from, until) take `factor` times as long.
struct SlowPhase {
  double factor = 1;
  Time from{};
  Time until{};
  bool operator==(const SlowPhase&) const = default;
};

// With this probability a step begins an episode, in which some steps take `factor` times as long.
struct Straggler {
  double probability = 0;
  double factor = 1;
  std::uint64_t steps = 1;
  bool operator==(const Straggler&) const = default;
};

// The machine's speed drifts by a factor with mean 1. The logarithm of the factor is an
// Ornstein-Uhlenbeck process with the given standard deviation and correlation time.
struct Drift {
  double sigma = 0;
  Duration over = std::chrono::minutes(10);
  bool operator==(const Drift&) const = default;
};

// Slow phases that hit all workers of a group at once, as a busy switch does. On average a phase
// begins `every` after the last one and takes `lasts`. Both times are exponential.
struct Together {
  std::string group;
  double factor = 1;
  Duration every{};
  Duration lasts{};
  bool operator==(const Together&) const = default;
};

// The worker's script pauses now and then, as when its disk is busy. The work between two stalls
// is exponential. So a worker that computes twice as much also stalls twice as often.
struct Stalls {
  Duration every{};  // Mean time of work between two stalls. With 0 there are none.
  Duration length{};
  bool operator==(const Stalls&) const = default;
};

struct Speed {
  Distribution step = std::chrono::milliseconds(60);
  double jitter = 0;            // Largest uniform variation of a step, as a share below 1.
  std::vector<SlowPhase> slow;  // The factors of overlapping phases multiply.
  Straggler straggler;
  Drift drift;
  std::vector<Together> together;
  Duration fixed{};  // Part of a usual step that does not shrink with a smaller batch.
  Stalls stalls = {};
  bool operator==(const Speed&) const = default;
};

// Cap on every drawn step: 116 days.
inline constexpr Duration kLongestStep{10'000'000'000'000'000};

// The course of one step. If it has several stalls, they follow each other.
struct StepTime {
  Duration length{};        // Including the stalls.
  Duration stall_begins{};  // From the start of the step.
  Duration stalled{};

  // Returns how much longer a worker stays in its stall, at that time of the step.
  Duration rest_of_stall(Duration elapsed) const;
};

// A clock draws one worker's steps in order. The speed outlives the clock.
class StepClock {
 public:
  // `rng` belongs to this worker. All workers of a run get the same `run`.
  StepClock(const Speed& speed, Rng rng, const Rng& run = Rng(0));

  // Draws the length of the step that begins now. It lies in [1 ns, kLongestStep], and adding it to
  // `now` cannot overflow.
  // `part` is the step's share of a whole batch.
  Duration next(Time now, double part = 1) { return next_step(now, part, 1).length; }
  // The same for a step with several passes, which are all equally slow.
  StepTime next_step(Time now, double part, std::uint32_t passes);

 private:
  double draw(const Constant& constant);
  double draw(const Uniform& uniform);
  double draw(const Normal& normal);
  double draw(const Lognormal& lognormal);
  double draw(const Exponential& exponential);
  double draw(const Pareto& pareto);
  double draw(const Trace& trace);
  double standard_normal();
  double straggling();
  double drifting(Time now);
  double slowed_together(Time now);
  struct DrawnStalls {
    double count = 0;
    double first = 0;  // Nanoseconds of work before the first stall.
  };
  DrawnStalls stalls_in(double work);

  struct Episode {
    Rng rng;
    Time from{};
    Time until{};
  };

  const Speed* speed_;
  Rng rng_;
  std::uint64_t steps_ = 0;
  std::uint64_t episode_ = 0;      // Steps left in the episode.
  double drift_ = 0;               // The logarithm of the drift's factor.
  std::optional<Time> drifted_;    // Time up to which the drift is drawn.
  std::vector<Episode> together_;  // One for each Speed::together.
};

}  // namespace paceline::sim
