#pragma once

#include <optional>
#include <string>
#include <utility>

#include "paceline/core/io.h"
#include "paceline/core/outbox.h"

namespace paceline::parameter_server {

// A script with partitioned data runs this role before its Worker. It states the script's
// partitions, and stops when the coordinator has answered with the whole training set (ADR 33).
class DataSetQuery {
 public:
  // The coordinator limits the wait. `timeout` matters only if no coordinator answers.
  DataSetQuery(std::string coordinator, protocol::OwnPartitions own, Duration timeout)
      : coordinator_(std::move(coordinator)), own_(std::move(own)), timeout_(timeout) {}

  core::Outputs step(Time now, const core::Input& input,
                     core::Outputs outputs = {});  // Appends to `outputs`.

  // The answer, or why the run has refused the partitions. It is null if the run has ended.
  const std::optional<Result<protocol::DataSet>>& answer() const { return answer_; }

 private:
  void take(const protocol::Message& message);
  void tick();

  std::string coordinator_;  // Its address.
  protocol::OwnPartitions own_;
  Duration timeout_;
  core::Outbox out_;
  Time deadline_{};
  bool is_linked_ = false;
  std::optional<Result<protocol::DataSet>> answer_;
};

}  // namespace paceline::parameter_server
