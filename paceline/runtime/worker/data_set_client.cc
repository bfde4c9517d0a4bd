#include "paceline/runtime/worker/data_set_client.h"

#include <utility>

#include "paceline/net/gateway.h"
#include "paceline/os/events.h"
#include "paceline/os/process.h"
#include "paceline/store/run_spec.h"

namespace paceline::runtime {

Result<std::unique_ptr<DataSetClient>> DataSetClient::start(int from_agent, WorkerId worker,
                                                            protocol::OwnPartitions own) {
  os::await_data({from_agent}, kJobTimeout);
  const auto job = os::peek_line(from_agent).and_then(parse_job);
  if (!job) return fail(job.error());
  const store::RunFolder folder{job->folder, job->link};
  const auto config = store::read_run_spec(folder.now().config().string());
  if (!config) return fail(config.error());
  if (config->cluster.main_first) {
    return invalid(
        "paceline.partitioned() waits for the other scripts, but --main-first starts them "
        "only after the main one",
        "leave out --main-first");
  }
  const Duration timeout =
      from_seconds(config->cluster.join_timeout + config->cluster.start_timeout);
  return std::make_unique<DataSetClient>(*job, worker, std::move(own), timeout);
}

DataSetClient::DataSetClient(const Job& job, WorkerId worker, protocol::OwnPartitions own,
                             Duration timeout)
    : loop_(net::EventLoop::Clock::time_point(std::chrono::nanoseconds(job.epoch))),
      driver_(loop_,
              {.self = worker_node(worker),
               .job = job.id,
               .secret = job.secret,
               .sockets = job.sockets},
              pool_, {.log = [](const core::Log&) {}}),
      query_(net::socket_address(job.sockets, kCoordinator), std::move(own), timeout),
      end_(std::async(std::launch::async, [this] {
        return driver_.run(
            [this](Time now, const core::Input& input) { return query_.step(now, input); });
      })) {}

DataSetClient::~DataSetClient() {
  driver_.post(core::StopRequested{ExitCode::Ok, "the script has ended"});
  end_.wait();
}

std::optional<core::Stop> DataSetClient::await_end(Duration time) {
  if (end_.wait_for(time) != std::future_status::ready) return std::nullopt;
  return end_.get();
}

}  // namespace paceline::runtime
