#pragma once

#include <cstdint>
#include <filesystem>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/launch/job_scheduler.h"
#include "paceline/net/gateway.h"

namespace paceline::launch {

// The first process of a scheduler's job tells the others how to join, through a file that only
// this user can read. All machines must share its folder. With PACELINE_JOIN, all processes have
// the address and the token already, and need no file.
class Rendezvous {
 public:
  Rendezvous(JobScheduler scheduler, const std::string& folder);
  ~Rendezvous();  // Removes this process's files.
  Rendezvous(const Rendezvous&) = delete;
  Rendezvous& operator=(const Rendezvous&) = delete;

  // Refuses a job of torchrun whose machines do not share the folder. torchrun starts all processes
  // at once, so this waits for the others only for `timeout`, and at most for 30 s.
  Status check_folder(Duration timeout) const;

  // All keys lead to the same run, at different addresses of its host. Only the first call counts,
  // so a machine that the owner has removed does not learn the next token.
  Status publish(const std::vector<net::JoinToken>& keys);
  Result<std::vector<net::JoinToken>> find() const;

 private:
  std::filesystem::path mark_of(std::uint32_t rank) const;
  bool await_marks(Duration timeout) const;

  const JobScheduler scheduler_;
  const std::filesystem::path file_;
  const std::string given_;  // Value of PACELINE_JOIN.
  bool has_published_ = false;
};

}  // namespace paceline::launch
