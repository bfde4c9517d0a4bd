#pragma once

#include <string>
#include <vector>

#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"
#include "paceline/report/frame.h"
#include "paceline/report/throughput.h"
#include "paceline/store/run_spec.h"

namespace paceline::report {

// An Observer sees what goes into and out of a coordinator, and describes the run in frames.
class Observer {
 public:
  struct Options {
    store::RunSpec config;
    std::string run;    // This is the name of the run's folder.
    double epoch = 0;   // The run's clock was zero at this Unix time.
    Frame before = {};  // The previous coordinator's observer made this frame last.
  };
  explicit Observer(Options options) : options_(std::move(options)) {}

  // `hosts` names the host of each worker.
  Frame frame(Time now, const core::RunStats& stats, const std::vector<std::string>& hosts);

 private:
  Options options_;
  Throughput throughput_;
};

}  // namespace paceline::report
