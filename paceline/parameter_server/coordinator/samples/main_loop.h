#pragma once

#include <cstdint>
#include <optional>

#include "paceline/parameter_server/coordinator/membership/quarantine.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"

// Each part of a batch is one iteration of a script's loop. The main script counts its iterations,
// and saves by that count. So it must get one part of each batch, in order (ADR 36).
namespace paceline::parameter_server {

// Knows where the main script's loop is, and which samples the main worker must leave to others.
class MainLoop {
 public:
  // All references outlive the object.
  MainLoop(const CoordinatorOptions& options, const Roster& roster, const Quarantine& quarantine)
      : options_(options), roster_(roster), quarantine_(quarantine) {}

  WorkerId worker() const { return roster_.machines().main(); }
  // False if the main worker's gradients are corrupt. The others then train without it.
  bool is_trusted() const { return !quarantine_.is_banned(worker()); }
  // Returns the number of the first batch that the main script has not begun.
  std::uint64_t next_batch() const;
  // Whether the main worker may train these samples, although its loop has passed their batch.
  bool may_repeat(const Batch& samples) const;
  // Whether the others must leave the samples of a lost main worker alone. An extra iteration would
  // spoil the count of its successor, and a step without a main script would change no variable.
  bool is_awaited() const {
    return (keeps_count() || roster_.has_variables()) && is_trusted() &&
           !roster_.is_ready(worker());
  }

  // Call it regularly. Samples are *stranded* if only a repeat could train them. Returns true if
  // the run must skip them now, because no other worker has come for them.
  bool gives_up(bool has_stranded_samples, Time now);

 private:
  bool keeps_count() const;
  bool may_get_help() const;

  const CoordinatorOptions& options_;
  const Roster& roster_;
  const Quarantine& quarantine_;
  std::optional<Time> stranded_since_;
};

}  // namespace paceline::parameter_server
