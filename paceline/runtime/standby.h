#pragma once

#include <chrono>
#include <cstdint>
#include <filesystem>
#include <fstream>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/core/run_stats.h"
#include "paceline/net/gate.h"

// If a run's first host is lost, another one leads the run from then on. So each host that helps
// knows where the others are, and the first of them keeps the newest checkpoint.
namespace paceline::runtime {

// Where a host listens that takes the place of the one at `address`: at the same port, and beyond
// this host only if the run could be reached from there.
std::string successor_address(const std::string& address);

// The first host's side: answers what Standby asks. In the coordinator's process.
class Followers {
 public:
  using Clock = std::chrono::steady_clock;
  explicit Followers(std::filesystem::path checkpoints) : checkpoints_(std::move(checkpoints)) {}
  // from: the host that asks, as seen from here. ends: the run is about to end.
  nlohmann::ordered_json answer(const nlohmann::ordered_json& question, const std::string& from,
                                bool ends, Clock::time_point now = Clock::now());
  // Workers hear of the run's end at once. A host with a worker that is out, because its script is
  // still starting, hears of it only when it asks. Returns when the last such host will have asked.
  Clock::time_point awaited_until(const core::RunStats& stats) const;
  // Of three or more hosts, half or more have fallen silent together. They may train on as a run of
  // their own. Hosts that are lost one after the other do not count, as the run forgets each.
  bool is_minority(Clock::time_point now) const;
  void forget_the_lost(Clock::time_point now);

 private:
  struct Follower {
    std::string address;
    Clock::time_point heard;
    std::uint64_t workers = 0;
    bool knows_end = false;
    bool is_here = false;  // on the first host: engines start a process for each GPU
  };
  // With this one. `silence`: only those that were heard of so recently.
  std::size_t host_count(Clock::time_point now, Clock::duration silence) const;
  std::size_t host_count() const { return host_count({}, Clock::duration::max()); }
  nlohmann::ordered_json piece_of(const std::string& name, std::uint64_t offset,
                                  std::uint64_t bytes);

  std::filesystem::path checkpoints_;
  std::map<std::uint64_t, Follower> followers_;  // by the number of their first worker
  // Of the checkpoint that is being read. They stay open, so that it can be read to its end even if
  // it is old by then.
  std::string reading_;
  std::map<std::string, std::ifstream> files_;
};

// A helping host's side.
class Standby {
 public:
  using Clock = std::chrono::steady_clock;
  enum class End : std::uint8_t {
    None,
    Over,   // the run is gone from the first host, and nobody leads it
    Leads,  // this host is to lead the run, from its own checkpoint if it has one
    Moves,  // another host leads it now: leader()
  };

  // run: where the first host is reached. first: number of this host's first worker.
  Standby(net::GateKey run, std::uint32_t first, std::uint32_t workers,
          std::filesystem::path checkpoints);
  ~Standby();

  // To be called often. Asks a question or two now and then, and takes at most a few seconds.
  End step();
  // This host's workers are ending, so the run need not tell it of its own end. Said once.
  void say_goodbye();
  const net::GateKey& leader() const { return leader_; }
  // How long the first host has not answered.
  Clock::duration silence() const { return Clock::now() - heard_; }
  // It is there, and the run is not: all its processes have died, or the run has ended.
  bool is_refused() const { return refused_since_.has_value(); }
  // The run was about to end when it last answered.
  bool ends() const { return ends_; }
  const std::string& failure() const { return failure_; }  // as core::RunStats has it

 private:
  void ask_first_host(Clock::time_point now);
  void fetch(Clock::time_point now);
  void give_up_fetching();
  End reconcile();
  net::GateKey at(const std::string& host) const;

  net::GateKey run_;
  std::uint32_t first_;
  std::uint32_t workers_;
  std::filesystem::path checkpoints_;
  Clock::time_point heard_ = Clock::now();  // the first host
  Clock::time_point next_question_;
  std::vector<std::string> hosts_;  // that help, in the order in which they came
  std::size_t self_ = 0;            // among those
  std::size_t host_count_ = 0;      // different ones, with the first
  // The checkpoint that is on its way, a piece at a time.
  std::string wanted_;
  std::string have_;
  std::size_t part_ = 0;  // of its files
  std::uint64_t offset_ = 0;
  std::uint64_t piece_ = 0;  // bytes: as many as come within a second
  Clock::time_point next_piece_;
  std::unique_ptr<net::Gate> election_port_;        // open while the first host is lost
  std::optional<Clock::time_point> refused_since_;  // the first host is there, and nobody listens
  bool ends_ = false;
  std::string failure_;
  int agreed_ = 0;       // how often in a row this host was to lead
  net::GateKey leader_;  // no address: the first host, or nobody
};

}  // namespace paceline::runtime
