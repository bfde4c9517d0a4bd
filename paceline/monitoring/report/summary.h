#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/exit_code.h"
#include "paceline/base/result.h"
#include "paceline/core/checkpoint.h"
#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

// These functions describe runs and errors as JSON. docs/reference/json.md lists the fields.
namespace paceline::monitoring {

// The summary compares a model's score with these facts about its data.
struct DataFacts {
  std::vector<std::string> labels;          // [classes] Empty for a regression.
  std::vector<std::uint64_t> class_counts;  // [classes] training samples
  // Scores on the test samples of a model that always predicts the training set's class shares, or
  // the mean of its targets.
  std::optional<double> baseline_accuracy;
  std::optional<double> baseline_loss;
  std::uint64_t train_samples = 0;
};

// A RunOutcome holds what the coordinator's statistics do not say.
struct RunOutcome {
  std::string run;  // The name of the run's folder.
  ExitCode exit_code = ExitCode::Ok;
  std::optional<double> setup_seconds;  // From the command's start to the first release.
  std::optional<Error> error;           // Why the run has failed.
  store::SavedFiles saved;
  std::optional<double> logged_loss = {};  // The last loss that a script has logged.
  // The best model as store::read_best_model() has found it after the run, or null. The summary
  // describes this file, so it never claims a model that was lost or not written.
  std::shared_ptr<const core::Checkpoint> best = {};
  std::filesystem::path folder = {};  // The run's folder.
  std::optional<DataFacts> data = {};
  std::optional<core::RemoteBestModel> remote_best = {};  // The best one among the other hosts.
  Json status = {};  // The last one. It has the steps of the failures, and a policy's stalls.
};

std::string_view to_string(protocol::Mode mode);  // "synchronous"

// A step of a C++ model is a batch, so that its curves compare under all policies. If the hosts
// share partitioned data, each update has the same samples on any hosts, and a step is an update.
std::uint64_t step_at(const store::RunSpec& config, const core::RunStats& stats,
                      std::uint64_t samples);

// Returns false for a script in lockstep.
bool has_servers(const store::RunSpec& config, const core::RunStats& stats);

// Returns the fields that the summary and the status share: the speed-up, how the run trains, how
// many batches and samples it has trained, and its alerts.
Json training_json(const store::RunSpec& config, const core::RunStats& stats,
                   std::optional<double> logged_loss = {});

// Two hosts may have one name. Returns the statistics with the unique names that a status gives
// its `workers`.
core::RunStats with_host_names(core::RunStats stats, const Json& workers);

// Returns the content of summary.json, which `train --json` prints too. A field that does not apply
// is null.
Json summary_json(const store::RunSpec& config, const core::RunStats& reported,
                  const RunOutcome& outcome);
std::string summary_text(const Json& summary);  // Indented, with a final newline.
// Returns Code::NotFound before the run's end, and Code::Corruption if the file is not a summary.
Result<Json> read_summary(const store::RunFolder& run);

// Returns the spec as nested objects. A key that is not set is null.
Json config_json(const store::RunSpec& config);

// Returns {"error": {"code": 2, "where": ..., "what": ..., "fix": ...}}. `where` and `fix` may be
// null.
Json error_json(const Error& error);

}  // namespace paceline::monitoring
