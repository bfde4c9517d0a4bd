#pragma once

#include <array>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "paceline/cluster/agent.h"
#include "paceline/sim/network.h"

namespace paceline::sim {

// A host keeps this for its next coordinator.
struct Disk {
  std::shared_ptr<const core::Checkpoint> checkpoint;  // The newest whole one.
  std::shared_ptr<const core::Checkpoint> cached;      // A worker's copy.
  std::shared_ptr<const core::RunStats> stats;         // From the last coordinator on this host.
  std::optional<double> best_loss = {};                // It stands for the best model.

  void add(std::shared_ptr<const core::Checkpoint> model);  // An older one does not count.
  void add_best_model(double loss);                         // A worse one does not count.
  std::shared_ptr<const core::Checkpoint> newest(core::ModelPart part) const;
  // Returns the model that has trained most, as store::read_newest_checkpoint() does.
  std::shared_ptr<const core::Checkpoint> best() const;
  // Returns what a coordinator inherits here. Only one that `resumes` reads a checkpoint.
  core::RunHistory history(const cluster::Spawn& spawn, bool resumes) const;
};

// A simulator runs the children of the agents.
class Children : public Endpoints {
 public:
  // Returns null for a worker that follows the scenario's timetable. Its agent never hears of it.
  virtual std::optional<Pid> spawn(Site site, const cluster::Spawn& spawn) = 0;
  virtual void kill(Pid pid, const std::string& why) = 0;  // Calls Hosts::ended().
  virtual void pause(Pid pid, Duration length) = 0;
  virtual void fail(const std::string& what) = 0;
  virtual void note(Site site, const std::string& text) = 0;
  // Workers come and go as Scenario::start_at and `departures` say, as if a job scheduler ran them.
  // `paceline sim` and many tests need such exact times, which no agent keeps.
  virtual bool has_timetable() const { return true; }
  virtual void on_agent_step(Site) {}  // Its outputs follow.
  virtual void on_agent_kill(Pid) {}   // kill() follows.
  virtual void on_agent_exit(Site) {}
};

// Hosts drives the agent of each host on virtual time, as runtime/ drives a live one. It carries
// the agents' messages, and lets the hosts join. It decides nothing for the run.
class Hosts {
 public:
  // All references outlive the hosts.
  Hosts(World& world, const Scenario& scenario, cluster::Options options, Topology& topology,
        Network& network, Children& children);

  void begin();  // Starts the first host, and plans the joins.

  // ---- A simulator reports what the children do.
  void say(Pid pid, cluster::Event event);
  void took(Pid pid, const core::Input& input);  // Says what a driver says about this input.
  // The coordinator reports its statistics at this interval, and at each milestone after stepped().
  void watch(Pid coordinator, const core::RunStats& stats, Duration every);
  void stepped(Pid coordinator, const core::RunStats& stats);
  // A negative code is a signal.
  void ended(Pid pid, int exit_code, const std::string& cause);

  // ---- People and accidents act on a host.
  using Answer = std::function<void(const cluster::Reply&)>;
  void ask(std::optional<Site> from, cluster::Request request, Answer answer);
  void signal(Site site, ExitCode exit_code, std::string why);
  void freeze(Site site, Duration length);
  void switch_off(Site site);
  // The machine of this site, which is off, joins again with its disk. It needs a free site.
  void reboot(Site site);

  bool runs(Site site) const { return sites_[site].agent && !sites_[site].is_gone; }
  std::optional<Site> leader() const;
  Site first_site_of(Site site) const;  // It is the same for all sites of a machine.
  const cluster::Agent& agent_at(Site site) const { return *sites_[site].agent; }
  Disk& disk(Site site) { return sites_[site].disk; }
  const cluster::ClusterMap& map(Site site) const { return sites_[site].agent->map(); }

  struct End {
    cluster::RunEnd how;
    Site site = 0;  // The host that led at the end.
  };
  const std::optional<End>& end() const { return end_; }
  bool is_running() const;  // Some agent has not exited.

 private:
  struct Place {
    std::unique_ptr<cluster::Agent> agent;  // Null until the run admits the host.
    std::map<cluster::ChildId, Pid> children;
    Disk disk;
    bool is_gone = false;    // The agent has exited, or the host is switched off.
    bool is_booted = false;  // Only for a site with HostSpec::reboot_of.
    Time frozen_until{};
    Time posted{};  // Arrival time of the last input from a child.
    Time ticks = Time::max();
    std::set<Site> dialled;          // Hosts to which this host has a link.
    std::map<Site, Time> signalled;  // When the agent last heard of each host's traffic.
  };
  struct Child {
    cluster::ChildId id = 0;
    std::optional<ExitCode> run_exit_code = {};
    std::array<std::uint64_t, 8> milestones = {};
  };

  void start(Site site, HostId id, cluster::ClusterMap map);
  void post(Site site, Time at, cluster::Input input);
  void step(Site site, const cluster::Input& input);
  void carry_out(Site site, cluster::SendTo& send);
  void carry_out(Site site, cluster::Route& route);
  void carry_out(Site site, const cluster::Spawn& spawn);
  void carry_out(Site site, const cluster::Kill& kill);
  void carry_out(Site site, cluster::Tell& tell);
  void carry_out(Site site, const cluster::Notify& notify);
  void carry_out(Site site, const cluster::Reply& reply);
  void carry_out(Site site, const cluster::Exit& exit);
  void carry_out(Site site, const cluster::FetchCheckpoint& fetch);
  void arrive(Site from, Site to, cluster::Message message);
  void carried(Site from, Site to);
  void kill_children(Site site, const std::string& why);
  cluster::Offer offer_of(Site site) const;
  void join(Site site);

  World& world_;
  const Scenario& scenario_;
  cluster::Options options_;
  Topology& topology_;
  Network& network_;
  Children& children_;
  Rng rng_;
  std::vector<Place> sites_;
  std::map<Pid, Child> child_of_;
  std::map<std::uint64_t, Answer> asked_;
  std::uint64_t questions_ = 0;
  std::optional<End> end_;
};

}  // namespace paceline::sim
