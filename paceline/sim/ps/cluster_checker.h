#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <string>

#include "paceline/sim/ps/process.h"

namespace paceline::sim {

// The parts of a Cluster that its checker sees. They outlive the checker.
struct ClusterView {
  const Scenario& scenario;
  core::GradientSource& source;
  const World& world;
  std::deque<Process>& processes;
  const Topology& topology;
  const HostChecker& hosts;
};

// A Cluster shows each event to its checker. Only tests have one (tests/sim/ps/audit.h). A method
// that returns text returns the broken promise, or nothing.
class ClusterChecker {
 public:
  virtual ~ClusterChecker() = default;

  // Starts to check decisions against a new policy with this spec. Without this call, no policy is
  // checked.
  virtual void expect_policy(const std::string& spec) = 0;

  // Servers without parameters get `model`, with the optimizer's state of `whole`. Both may be
  // null.
  struct Fallback {
    std::shared_ptr<const core::Checkpoint> model;
    std::shared_ptr<const core::Checkpoint> whole;
  };
  virtual std::string see_coordinator(bool has_new_servers,
                                      Fallback fallback) = 0;  // Another one leads.
  virtual std::string see_promotion(Pid server) = 0;
  // The servers of `before` are given up, although they have not been killed yet.
  virtual void see_generation(const core::agent::ClusterMap& before, Site leader) = 0;
  virtual std::string see_step(Pid server) = 0;
  virtual void see_input(Pid pid, const core::Input& input) = 0;
  virtual std::string see_send(Pid pid, const core::Send& send) = 0;
  // `had_losses` says whether the network has lost a message or broken a link so far.
  virtual std::string see_compute(Pid pid, const core::Compute& compute, bool had_losses) = 0;
  virtual std::string see_decision(const std::string& line) = 0;
  virtual void see_end(Pid pid) = 0;

  // `ended` is the time at which the run's last coordinator ended, if it has.
  virtual std::string check_progress(const core::ps::Coordinator& coordinator, Pid coordinator_pid,
                                     std::optional<Time> ended) = 0;
  virtual std::string check_end(const core::ps::Coordinator& coordinator,
                                const SimResult& result) const = 0;
  virtual std::uint64_t final_hash() = 0;
};

}  // namespace paceline::sim
