#pragma once

#include <cstdint>
#include <filesystem>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/launch/job_scheduler.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/net/gateway.h"

namespace paceline::launch {

// The first process of a scheduler's job tells the others how to join. It uses the first of these
// ways that works:
//
//   PACELINE_JOIN      all processes have the address and the token already
//   a file             only this user can read it, and all machines must share its folder
//   torchrun's store   whoever reaches its port can read and replace the token, so Paceline warns
class Rendezvous {
 public:
  // Under torchrun on several machines it waits up to ten seconds to learn if they share `folder`.
  Rendezvous(JobScheduler scheduler, const std::string& folder, std::string python);
  ~Rendezvous();  // Removes this process's files.
  Rendezvous(const Rendezvous&) = delete;
  Rendezvous& operator=(const Rendezvous&) = delete;

  // All keys lead to the same run, at different addresses of its host. Only the first call counts,
  // so a machine that the owner has removed does not learn the next token.
  Status publish(const std::vector<net::JoinToken>& keys);
  Result<std::vector<net::JoinToken>> find() const;

 private:
  std::filesystem::path mark_of(std::uint32_t rank) const;
  bool await_marks() const;
  Result<std::string> ask_store(const std::string& text) const;

  const JobScheduler scheduler_;
  const std::string python_;
  const std::filesystem::path file_;
  const std::string given_;  // Value of PACELINE_JOIN.
  bool uses_store_ = false;
  bool has_published_ = false;
};

// Returns the value of each process by rank, or none unless all have called within two minutes.
// Whoever reaches torchrun's store can read and forge the values.
std::vector<monitoring::Json> gather_through_torchrun(const JobScheduler& scheduler,
                                                      const monitoring::Json& own);

}  // namespace paceline::launch
