#pragma once

#include <chrono>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/core/agent/agent.h"

namespace paceline::core::agent {

// A Rig runs real agents with obedient stand-ins for their children. Messages take no time.
class Rig {
 public:
  struct Process {
    Spawn spawn;
    std::vector<Command> told = {};
    bool is_alive = true;
  };
  struct Node {
    std::unique_ptr<Agent> agent;
    std::map<ChildId, Process> children = {};
    std::string screen = {};
    std::optional<Exit> exit = {};
    bool is_off = false;
    int side = 0;  // Only hosts on the same side reach each other.
  };

  explicit Rig(Options options, std::uint32_t count = 1) : options_(options) {
    start(kFirstHost, first_map(options_, offer("0"), "token", "owner"));
    for (std::uint32_t i = 1; i < count; ++i) join(kFirstHost, cat(i));
  }

  static Offer offer(const std::string& name) {
    return {.name = "host" + name, .key = "key" + name, .address = "at" + name, .workers = 2};
  }
  HostId join(HostId leader, const std::string& name) {
    const ClusterMap map = *ask(leader, Admit{offer(name), hosts[leader].agent->map().token}).map;
    start(map.find_key(offer(name).key)->id, map);
    return map.find_key(offer(name).key)->id;
  }
  Reply ask(HostId host, Request request) {
    const std::uint64_t id = replies_.size();
    give(host, Asked{id, std::move(request)});
    while (!replies_.contains(id)) run(std::chrono::milliseconds(100));
    return replies_[id];
  }
  void give(HostId host, Input input) {
    queue_.emplace_back(host, std::move(input));
    while (!queue_.empty()) {
      const auto [to, next] = std::move(queue_.front());
      queue_.pop_front();
      if (!hosts.contains(to) || hosts[to].is_off || hosts[to].exit) continue;
      for (const Output& output : hosts[to].agent->step(now, next)) carry_out(to, output);
    }
  }
  void run(Duration time) {
    for (const Time end = now + time; now < end;) {
      Time next = end;
      for (const auto& [id, host] : hosts) {
        if (!host.is_off) next = std::min(next, host.agent->next_tick());
      }
      PACELINE_CHECK(next > now, "an agent that has just stepped has nothing to do");
      now = next;
      for (const auto& [id, host] : hosts) {
        if (host.agent->next_tick() <= now) give(id, Tick{});
      }
      if (now >= reported_ + std::chrono::seconds(1)) report_all();
    }
  }

  // Returns the living process of the node, or null.
  Process* find(HostId host, NodeId node) {
    for (auto& [id, process] : hosts[host].children) {
      if (process.is_alive && process.spawn.node == node) return &process;
    }
    return nullptr;
  }
  void say(HostId host, NodeId node, Event event) {
    give(host, ChildSaid{find(host, node)->spawn.child, std::move(event)});
  }
  void end(HostId host, NodeId node, int exit_code, int signal = 0) {
    Process& process = *find(host, node);
    process.is_alive = false;
    give(host, ChildEnded{process.spawn.child, exit_code, signal, "a cause"});
  }
  // Each server whose backup runs gives it a copy.
  void replicate(HostId leader) {
    const std::vector<Shard> shards = map(leader).shards;
    for (std::uint32_t s = 0; s < shards.size(); ++s) {
      if (!shards[s].backup || shards[s].synced != 0) continue;
      if (find(shards[s].primary, server_node(s)) == nullptr) continue;
      say(shards[s].primary, server_node(s), Replicated{true, ++copies_});
    }
  }
  const ClusterMap& map(HostId host) { return hosts[host].agent->map(); }

  std::map<HostId, Node> hosts;
  RunStats stats{.phase = Phase::Training, .training = true, .model = {.parameter_count = 100}};
  bool trains = false;  // The coordinators report `stats` each second.
  Time now{};

 private:
  void start(HostId id, const ClusterMap& map) {
    Options options = options_;
    options.seed = id + 1;
    hosts[id].agent = std::make_unique<Agent>(options, id, map, now);
    give(id, Tick{});
  }
  void report_all() {
    reported_ = now;
    for (const auto& [id, host] : hosts) {
      if (!trains || find(id, kCoordinator) == nullptr) continue;
      say(id, kCoordinator, Stats{std::make_shared<RunStats>(stats)});
    }
  }
  void carry_out(HostId id, const Output& output) {
    Node& host = hosts[id];
    if (const auto* send = std::get_if<SendTo>(&output)) {
      if (!hosts.contains(send->to) || hosts[send->to].side != host.side) return;
      queue_.emplace_back(send->to, Heard{id, decode(encode(send->message)).value()});
    } else if (const auto* spawn = std::get_if<Spawn>(&output)) {
      PACELINE_CHECK(find(id, spawn->node) == nullptr, "a node has one process");
      host.children[spawn->child] = {*spawn};
      queue_.emplace_back(id, ChildSaid{spawn->child, Listening{}});
    } else if (const auto* kill = std::get_if<Kill>(&output)) {
      host.children[kill->child].is_alive = false;
      queue_.emplace_back(id, ChildEnded{kill->child, 0, 9, "killed"});
    } else if (const auto* tell = std::get_if<Tell>(&output)) {
      obey(id, host.children[tell->child], tell->command);
    } else if (const auto* notify = std::get_if<Notify>(&output)) {
      host.screen += notify->text + "\n";
    } else if (const auto* reply = std::get_if<Reply>(&output)) {
      PACELINE_CHECK(replies_.emplace(reply->id, *reply).second, "a request has one reply");
    } else if (const auto* exit = std::get_if<Exit>(&output)) {
      host.exit = *exit;
    }
  }
  void obey(HostId id, Process& process, const Command& command) {
    const auto answer = [&](Event event) {
      queue_.emplace_back(id, ChildSaid{process.spawn.child, std::move(event)});
    };
    process.told.push_back(command);
    if (std::holds_alternative<TakeOver>(command)) {
      process.spawn.node.role = Role::Server;
      answer(Listening{});
    }
    if (process.spawn.node.role != Role::Worker) return;
    if (std::holds_alternative<SaveNow>(command)) answer(CacheSaved{});
    if (std::holds_alternative<StopRequested>(command)) answer(Stop{});
  }

  Options options_;
  std::deque<std::pair<HostId, Input>> queue_;
  std::map<std::uint64_t, Reply> replies_;
  std::uint64_t copies_ = 0;
  Time reported_{};
};

}  // namespace paceline::core::agent
