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
#include "paceline/net/proxy.h"

// If a run's leader is lost, a follower takes over. So each follower knows where the others are,
// and the first follower keeps the newest checkpoint.
namespace paceline::runtime {

// Returns where the successor of the leader at `address` listens. It uses the same port, and is
// open to other hosts only if the leader was.
std::string successor_address(const std::string& address);

// The hosts watch each other with these times. All of them follow from cluster.host_timeout.
struct HostTimes {
  explicit HostTimes(double timeout_seconds) : lost(from_seconds(timeout_seconds)) {}

  Duration lost;                         // A host that is silent this long is lost.
  Duration ask_every = lost / 4;         // A follower also waits this long for an answer.
  Duration elect_every = lost * 3 / 20;  // An election has a round this often.
  Duration redirect = lost * 7 / 20;     // Followers ask for the new leader within this time.
  Duration dead = 3 * lost;              // If the port refuses this long, no new coordinator comes.
  Duration over = 6 * lost;              // If nobody leads for this long, the run has ended.
};

// Followers answers the requests of each Standby. It lives in the coordinator's process.
class Followers {
 public:
  using Clock = std::chrono::steady_clock;
  Followers(std::filesystem::path checkpoints, HostTimes times)
      : checkpoints_(std::move(checkpoints)), times_(times) {}
  // `from` is the follower's address as the leader sees it. `ends` says that the run is about to
  // end.
  nlohmann::ordered_json answer(const nlohmann::ordered_json& question, const std::string& from,
                                bool ends, Clock::time_point now = Clock::now());
  // Workers hear of the run's end at once. A host with a worker that is out, because its script is
  // still starting, hears of it only when it asks. Returns when the last such host will have asked.
  Clock::time_point awaited_until(const core::RunStats& stats) const;
  // Returns true if half or more of at least three hosts have fallen silent together. They may
  // train on as a run of their own. Hosts that are lost one after the other do not count, because
  // the run forgets each.
  bool is_minority(Clock::time_point now) const;
  void forget_the_lost(Clock::time_point now);

 private:
  struct Follower {
    std::string address;
    Clock::time_point heard;
    std::uint64_t workers = 0;
    bool knows_end = false;
    // It runs on the leader's host. Job schedulers start a process for each GPU.
    bool is_here = false;
  };
  // Counts the leader and the hosts that were heard within `silence`.
  std::size_t host_count(Clock::time_point now, Clock::duration silence) const;
  std::size_t host_count() const { return host_count({}, Clock::duration::max()); }
  nlohmann::ordered_json piece_of(const std::string& name, std::uint64_t offset,
                                  std::uint64_t bytes);

  std::filesystem::path checkpoints_;
  HostTimes times_;
  // The key is the rank of the follower's first worker.
  std::map<std::uint64_t, Follower> followers_;
  // A follower is reading this checkpoint. Its files stay open, so that they can be read to their
  // end after they are removed.
  std::string reading_;
  std::map<std::string, std::ifstream> files_;
};

// A Standby watches the leader from a follower, and takes part in the election of a new one.
class Standby {
 public:
  using Clock = std::chrono::steady_clock;
  enum class End : std::uint8_t {
    None,
    Over,   // The run is gone from its leader, and nobody takes over.
    Leads,  // This host should lead, from its own checkpoint if it has one.
    Moves,  // The host that leader() names leads the run now.
  };

  // `run` reaches the leader. `first` is the rank of this host's first worker.
  Standby(net::JoinToken run, std::uint32_t first, std::uint32_t workers,
          std::filesystem::path checkpoints, HostTimes times);
  ~Standby();

  // Call this often. It sends a request now and then, and takes at most a few seconds.
  End step();
  // Tells the leader, once, that this host leaves and need not hear of the run's end.
  void say_goodbye();
  const net::JoinToken& leader() const { return leader_; }
  // Returns how long the leader has not answered.
  Clock::duration silence() const { return Clock::now() - heard_; }
  // Returns true if the leader's host refuses connections. The run has then died or ended.
  bool is_refused() const { return refused_since_.has_value(); }
  // Returns true if the run was about to end when it last answered.
  bool ends() const { return ends_; }
  const std::string& failure() const { return failure_; }  // as core::RunStats has it

 private:
  void ask_leader(Clock::time_point now);
  void fetch(Clock::time_point now);
  void give_up_fetching();
  End reconcile();
  net::JoinToken at(const std::string& host) const;

  net::JoinToken run_;
  std::uint32_t first_;
  std::uint32_t workers_;
  std::filesystem::path checkpoints_;
  HostTimes times_;
  Clock::time_point heard_ = Clock::now();  // The leader last answered then.
  Clock::time_point next_question_;
  std::vector<std::string> hosts_;  // These are the followers, in the order in which they joined.
  std::size_t self_ = 0;            // This is our index in hosts_.
  std::size_t host_count_ = 0;      // This counts the distinct hosts, with the leader.
  // This checkpoint is being fetched, one piece at a time.
  std::string wanted_;
  std::string have_;
  std::size_t part_ = 0;  // This is the index of its current file.
  std::uint64_t offset_ = 0;
  std::uint64_t piece_ = 0;  // A piece has as many bytes as arrive in a second.
  Clock::time_point next_piece_;
  std::unique_ptr<net::Proxy> election_port_;       // It is open while the leader is lost.
  std::optional<Clock::time_point> refused_since_;  // See is_refused().
  bool ends_ = false;
  std::string failure_;
  int agreed_ = 0;         // This host has won this many rounds in a row.
  net::JoinToken leader_;  // It has no address until another host leads.
};

}  // namespace paceline::runtime
