#pragma once

#include <cstdint>
#include <map>
#include <vector>

#include "paceline/audit/comparison.h"

namespace paceline::audit {

// The workers of an audit, and what their script allows.
struct AuditTeam {
  static constexpr std::size_t kManyAuditors = 4;
  struct Auditor {
    WorkerId id;
    double slowdown = 0;  // Relative to the reference worker, or 0 if that is unknown.
  };
  WorkerId reference;                  // The fastest worker.
  std::vector<Auditor> auditors = {};  // At least one, and the fastest one first.
  std::uint64_t capacity = 1;          // Maximum positions per worker at once.
  sync::Batching batch = {};
  // A framework's adapter can add any number of accumulation windows to a step. A script's own loop
  // may count its iterations, so there an audit pass replaces the worker's part of a step.
  bool can_add_dry_runs = false;
  bool audits_alone = false;   // No two workers can be compared, so each auditor makes all passes.
  bool is_background = false;  // The auditors take no part in the steps, and have other weights.
  bool is_first = false;       // No audit has had a result yet, so no step may be shared.

  // Whether so many workers would wait for a whole batch that the passes need another order.
  bool has_many() const {
    return auditors.size() >= kManyAuditors && !can_add_dry_runs && !audits_alone;
  }
};

using AuditOrders = std::map<WorkerId, protocol::Audit>;

// One attempt of an audit, on one batch. It plans which worker makes which AuditPass in which
// step, and collects the sketches.
//
// For example, the reference worker (the fastest one) computes the gradient of samples 0 to 2 in
// one pass. That is the reference. The auditors compute sample 0, and samples 1 and 2, as two
// parts. If the weighted mean of the parts equals the reference, then the batch can be split, and
// the workers compute alike.
//
// Invariant: no worker trains on an audit pass, so a step has the gradient of the script alone.
class AuditAttempt {
 public:
  AuditAttempt(std::uint64_t number, AuditTeam team, bool is_large);

  const AuditTeam& team() const { return team_; }
  bool is_large() const { return size_ == largest_size(); }  // Its parts are like real ones.
  bool is_extended() const { return is_extended_; }
  bool has_controls() const;
  double roundoff() const;  // The largest one among the sketches so far.
  bool is_handed_out() const { return window_ == windows_; }
  bool is_reference_free() const { return reference_runner_ != team_.reference; }

  // Hands out the passes of the next step. A background audit gets all its passes at once.
  AuditOrders next_orders();
  AuditOrders empty_orders() const;  // Without passes. The workers keep the audited weights.
  // Lets the fastest auditor compute the reference, so that the reference worker is free to train.
  void free_reference();
  // Removes an auditor. Returns false if the attempt cannot go on without it.
  bool drop(WorkerId auditor);
  // Returns the positions of the audit pass, or 0 if nobody has asked for this sketch.
  std::uint64_t take(WorkerId worker, const protocol::Sketch& sketch);
  // Returns passes for compare(), one set for each auditor. It is empty until all have arrived.
  std::vector<std::vector<AuditPass>> complete() const;

  // Adds the passes that tell rounding from a fault. They hold for the rest of the attempt.
  void add_controls();
  void repeat_reference();  // Adds that pass once more, right after itself.
  void extend();            // Adds the repeats and cross-checks, which show why the parts differ.
  void enlarge() { lay_out(largest_size()); }  // Begins again with the whole batch.

 private:
  std::uint64_t largest_size() const;
  void lay_out(std::uint64_t size);
  void lay_out_for_many(const std::vector<protocol::Range>& parts);
  AuditPass& add(AuditPass::Role role, WorkerId worker, protocol::Range range,
                 std::uint32_t from_window);
  std::vector<AuditPass> passes_for(WorkerId auditor) const;

  std::uint64_t number_;
  AuditTeam team_;
  WorkerId reference_runner_ = team_.reference;
  std::uint64_t size_ = 0;  // Positions of the reference.
  bool is_extended_ = false;
  std::map<std::uint32_t, AuditPass> passes_;  // by the index of the task
  std::uint32_t tasks_ = 0;
  std::uint32_t window_ = 0;  // First window that is not handed out.
  std::uint32_t windows_ = 0;
};

}  // namespace paceline::audit
