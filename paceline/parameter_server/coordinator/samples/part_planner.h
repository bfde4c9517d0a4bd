#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <vector>

#include "paceline/parameter_server/coordinator/membership/worker_slots.h"
#include "paceline/parameter_server/coordinator/samples/leases.h"
#include "paceline/parameter_server/coordinator/samples/main_loop.h"
#include "paceline/parameter_server/coordinator/step_costs.h"

// Under an asynchronous policy, the main worker comes last in each batch, and takes what is left.
// The others are its *helpers*. A helper takes a part from the end of the first batch that it can
// finish before the main worker gets there. So the main worker's part follows its speed, and a
// helper that fails gives its samples back while the main worker can still train them.
//
//   batch       7                    8                    9
//             | main     | 2 | 1   | free     | 2 | 1   | free               |
//               computes   applied              computing
//
// A *hole* is a free range in a batch of which the main worker has its part already.
//
// The sizes change from batch to batch only if a new size costs the script nothing (ResizeCost).
namespace paceline::parameter_server {

// Chooses each worker's next part of a script's batches.
//
// Invariants:
//   (1) only the main worker gets the first position of a batch that it has not begun. So a new
//       coordinator finds the main worker's next batch in the ledger;
//   (2) a helper's parts are at most kMaxLead batches ahead of the main worker's, plus those that
//       it reads or computes ahead;
//   (3) a helper has at most one part of a batch. It leaves out a batch for each hole that breaks
//       this rule. So its loop's count does not stay ahead of the run.
class PartPlanner {
 public:
  static constexpr std::uint64_t kMaxLead = 8;

  explicit PartPlanner(const AssignmentParts& parts) : parts_(parts) {}

  // Returns free samples of one batch, or null if the worker should get none now.
  std::optional<protocol::Range> next(WorkerId worker) const;
  void leased(WorkerId worker, protocol::Range part);

  // Whether a helper still computes a part of the main worker's next batch, or of an earlier one.
  bool is_main_early() const;
  std::uint64_t outdated_main_samples() const;  // See Assignment::outdated_samples().
  std::vector<Batch> stranded() const;          // See MainLoop::gives_up().

 private:
  struct Helper {
    std::uint64_t next_batch = 0;  // First batch of which it may get a part.
    std::uint64_t epoch_end = 0;   // End of the epoch of its last part.
    std::uint64_t parts = 0;
    std::uint64_t size = 0;         // Size of its last part.
    std::uint64_t repeats = 0;      // Number of its last parts that have had this size.
    std::uint64_t first_batch = 0;  // Batch of the first of these parts.
    std::set<std::uint64_t> sizes;
  };
  // The measured speeds of the workers that train now.
  struct Team {
    std::vector<WorkerId> helpers;
    std::map<WorkerId, Pace> paces;
    std::map<WorkerId, double> shares;  // Each worker's speed over the sum of the speeds.
    double batch_seconds = 0;           // Time in which all of them train one batch.
    std::uint64_t grain = 1;            // A part that does not take a rest is a multiple of it.
  };

  std::optional<protocol::Range> next_for_main(const Team& team) const;
  std::optional<protocol::Range> next_hole(WorkerId helper, const Team& team) const;
  std::optional<protocol::Range> next_ahead(WorkerId helper, const Team& team) const;
  double share_for(WorkerId helper, const Team& team) const;
  std::uint64_t affordable(WorkerId helper, std::uint64_t wanted, const Team& team) const;
  bool pays_to_resize(const Helper& state, std::uint64_t size, const Team& team) const;
  bool is_size_untimed(const Helper& state) const;

  Team team() const;
  std::vector<WorkerId> helpers() const;
  const Helper& state_of(WorkerId helper) const;
  bool will_reach(WorkerId helper, std::uint64_t batch) const;
  std::uint64_t rounded(double share, const Team& team) const;
  double seconds_for(WorkerId worker, std::uint64_t count, const Team& team) const;
  double delay_of(WorkerId worker, const Team& team) const;
  std::map<std::uint64_t, double> finish_times(
      WorkerId worker, const Team& team, const std::map<std::uint64_t, double>& earliest) const;

  std::uint64_t positions() const { return parts_.roster.split().positions; }
  std::uint64_t end_batch() const { return parts_.ledger.samples() / positions(); }
  std::uint64_t main_batch() const;
  std::uint64_t first_unleased_batch() const;
  std::uint64_t head_of(std::uint64_t batch) const;
  std::vector<Batch> holes(std::uint64_t before_batch) const;

  AssignmentParts parts_;
  std::map<WorkerId, Helper> helpers_;
};

}  // namespace paceline::parameter_server
