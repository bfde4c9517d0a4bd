#pragma once

#include <compare>
#include <cstdint>
#include <string>

namespace paceline {

// A worker's rank is 0 to n-1, and stays the same when the worker restarts. Sums follow this order.
struct WorkerId {
  std::uint32_t value = 0;
  auto operator<=>(const WorkerId&) const = default;
};

// The coordinator gives a worker a new incarnation each time that it joins. 0 means none yet.
using Incarnation = std::uint64_t;
// A step numbers the pushes of one incarnation of a worker, from 0.
using Step = std::uint64_t;
// The version counts the applied updates. It is the same on every shard.
using Version = std::uint64_t;

// An id that lets a receiver recognize a repeated, late or reordered push.
struct PushId {
  WorkerId worker;
  Incarnation incarnation = 0;
  Step step = 0;
  auto operator<=>(const PushId&) const = default;
};

// The leader numbers the hosts in the order in which they join. It never uses a number twice.
using HostId = std::uint32_t;

enum class Role : std::uint8_t { Coordinator, Server, Worker, Evaluator };

// A node is one process of the run.
struct NodeId {
  Role role = Role::Coordinator;
  std::uint32_t index = 0;
  auto operator<=>(const NodeId&) const = default;
};

inline constexpr NodeId kCoordinator{Role::Coordinator, 0};
inline constexpr NodeId kEvaluator{Role::Evaluator, 0};
constexpr NodeId server_node(std::uint32_t index) { return {Role::Server, index}; }
constexpr NodeId worker_node(WorkerId worker) { return {Role::Worker, worker.value}; }

std::string to_string(WorkerId worker);     // "2"
std::string to_string(const PushId& push);  // "worker 2, step 17 (incarnation 1)"
std::string to_string(Role role);           // "worker"
std::string to_string(NodeId node);         // "worker 2", "coordinator"

}  // namespace paceline
