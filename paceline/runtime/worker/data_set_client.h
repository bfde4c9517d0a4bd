#pragma once

#include <future>
#include <memory>
#include <optional>

#include "paceline/net/event_loop.h"
#include "paceline/net/pool.h"
#include "paceline/parameter_server/worker/data_set_query.h"
#include "paceline/runtime/child/driver.h"
#include "paceline/runtime/job.h"

namespace paceline::runtime {

// Drives a parameter_server::DataSetQuery inside a script, on a thread of its own. The script has
// no worker yet, and the agent treats it like any script that still prepares. So the client takes
// no command from the agent, and leaves the job in its pipe.
class DataSetClient {
 public:
  // `from_agent` is the pipe with the job. The client does not close it.
  static Result<std::unique_ptr<DataSetClient>> start(int from_agent, WorkerId worker,
                                                      protocol::OwnPartitions own);

  DataSetClient(const Job& job, WorkerId worker, protocol::OwnPartitions own, Duration timeout);
  ~DataSetClient();  // Ends the query.

  // Waits up to `time` for the query's end, and returns why it has ended.
  std::optional<core::Stop> await_end(Duration time);
  const parameter_server::DataSetQuery& query() const { return query_; }  // Valid after the end.

 private:
  net::Pool pool_;
  net::EventLoop loop_;
  Driver driver_;
  parameter_server::DataSetQuery query_;
  std::shared_future<core::Stop> end_;
};

}  // namespace paceline::runtime
