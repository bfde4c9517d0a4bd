#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "paceline/protocol/messages.h"
#include "paceline/sync/shares.h"

// The arithmetic of an audit: which parts the workers compute, and what their sketches say.
//
// A sketch is a few random sums of a gradient (Alon, Matias and Szegedy 1996). It is linear, so
// the sketches of the parts add up to that of the whole if the gradients do. It also keeps norms
// on average, so their difference shows how large an error is.
//
// A GPU chooses the order of a sum by its model and by the tensor's shape. Below float32, the
// layers amplify that rounding until correct parts differ from the whole by up to a tenth. Five
// controls on one worker tell this from a fault, whatever the precision:
//
// - Four swap the thirds ABC of the samples. For a mean or a sum, g(ABC) + g(CAC) must equal
//   g(CBC) + g(AAC). Each sample keeps its position and its kernels, so the limit stays tight.
// - One dithers each product of g(ABC), and so measures how far rounding moves this gradient. That
//   is the limit for what a swap cannot show: the effects of size, padding and worker.
namespace paceline::audit {

// A forward and backward pass that only serves an audit. One worker computes some positions of the
// audited batch with the audited weights, and sends a sketch of the gradient.
struct AuditPass {
  enum class Role : std::uint8_t {
    Reference,  // All positions at once.
    Part,
    Repeat,      // A pass again. It differs if the script depends on the position of its loop.
    CrossCheck,  // The reference on another worker. It differs if the scripts have drifted apart.
    Control,
  };
  Role role = Role::Part;
  WorkerId worker;
  protocol::Range range;
  std::uint32_t window = 0;  // Accumulation windows of the worker since the audit began.
  std::optional<protocol::Sketch> sketch = {};
  std::uint8_t swaps = 0;  // As in Audit::Task, like the next field.
  double dither = 0;
};

inline constexpr std::uint8_t kSwaps = 4;  // Controls without dither.

struct Comparison {
  // Of the results of several auditors, the last one in this list holds.
  enum class Result : std::uint8_t {
    Mean,           // The reference is the weighted mean of the parts.
    Sum,            // It is their sum.
    NoGradient,     // The gradient is missing, zero or not finite.
    PartsDiffer,    // It is neither.
    WorkersDiffer,  // The cross-check on `deviant` differs from it too.
    Unstable,       // The same samples give another gradient each time.
    Unseeded,       // The script draws for each sample, and the audit cannot fix these draws.
    Stateful,       // The parts add up, but the reference differs if it follows itself.
  };
  // Why a Mean or a Sum holds, from the strongest evidence to the weakest.
  enum class Evidence : std::uint8_t {
    Parts,   // They add up within the tolerance.
    Swaps,   // The swaps do, and the parts differ no more than the dither explains.
    Dither,  // The dither explains the difference, but the swaps could not rule out a fault.
  };
  Result result = Result::NoGradient;
  double error = 0;  // Error of the mean or the sum, relative to the reference.
  double norm = 0;   // of the reference
  WorkerId differing = {};
  bool has_schedule = false;  // The repeats differ from their parts.
  Evidence evidence = Evidence::Parts;
  double limit = 0;  // Largest relative error that would have passed.
};

// All passes have sketches. The reference comes first, and any controls last. A gradient far below
// `earlier_norm` consists of rounding errors. With `may_overflow`, only finite numbers count.
Comparison compare(std::span<const AuditPass> passes, double earlier_norm, bool may_overflow);

// Cuts `size` positions into two parts that the batching allows, or returns them whole. The first
// part is the smaller one. With equal parts, an unweighted mean would equal the weighted one, and
// the audit would miss a wrong weighting.
std::vector<protocol::Range> cut_for_audit(std::uint64_t size, const sync::Batching& batch);

}  // namespace paceline::audit
