#include "paceline/report/observer.h"

namespace paceline::report {

Frame Observer::frame(Time now, const core::RunStats& stats,
                      const std::vector<std::string>& hosts) {
  throughput_.update(stats);
  Frame frame{.began = options_.before.began, .seconds = options_.before.seconds};
  if (frame.began == 0 && stats.training) {
    options_.before.began = frame.began = options_.epoch + to_seconds(stats.started);
  }
  if (frame.began != 0) frame.seconds = to_seconds(now - stats.started);
  frame.status = {{"run", options_.run}, {"protocol", protocol::kProtocolVersion}};
  frame.status.update(throughput_.json(options_.config, hosts));
  frame.status["parameter_count"] = stats.model.parameter_count;
  return frame;
}

}  // namespace paceline::report
