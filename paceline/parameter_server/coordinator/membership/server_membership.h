#pragma once

#include <cstdint>
#include <string>

#include "paceline/parameter_server/coordinator/membership/worker_membership.h"

namespace paceline::parameter_server {

// Decides which servers belong to the run, and when one of them is lost.
class ServerMembership {
 public:
  // All references outlive the object.
  ServerMembership(SharedParts& run, Stages& stages, WorkerMembership& workers)
      : run_(run), stages_(stages), workers_(workers) {}

  bool accepts(std::uint32_t server, const protocol::Message& message);  // False: ignore it.
  void take(std::uint32_t server, const protocol::Register& message);
  void take(std::uint32_t server, const protocol::Initialised&);
  void take(std::uint32_t server, const protocol::Pong& pong);
  void tick();
  void lose(const std::string& why, core::Successor successor = core::Successor::Generation);

 private:
  bool is_ours(std::uint32_t server, const protocol::Register& message);

  SharedParts& run_;
  Stages& stages_;
  WorkerMembership& workers_;
};

}  // namespace paceline::parameter_server
