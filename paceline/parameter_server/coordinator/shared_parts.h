#pragma once

#include <memory>
#include <utility>

#include "paceline/parameter_server/coordinator/best_model.h"
#include "paceline/parameter_server/coordinator/checkpointer.h"
#include "paceline/parameter_server/coordinator/evaluations.h"
#include "paceline/parameter_server/coordinator/main_script_relay.h"
#include "paceline/parameter_server/coordinator/membership/admission.h"
#include "paceline/parameter_server/coordinator/membership/data_set_agreement.h"
#include "paceline/parameter_server/coordinator/membership/failure_log.h"

namespace paceline::parameter_server {

// The parts that serve all stages of a coordinator. They outlive its other parts.
struct SharedParts {
  SharedParts(CoordinatorOptions run_options, std::unique_ptr<sync::SyncPolicy> policy)
      : options(std::move(run_options)), strategy(options, std::move(policy)) {}
  SharedParts(const SharedParts&) = delete;  // The parts refer to each other.

  CoordinatorOptions options;
  core::Outbox out;
  Strategy strategy;
  Metrics metrics{options, out};
  core::RunStats& stats = metrics.stats();
  Roster roster{options, strategy};
  DecisionLog log{options.servers, out};
  Evaluations evaluations{options.evaluation.every_samples,
                          core::first_incarnation(options.history.term),
                          options.evaluation.keeps_best() ? Evaluations::Purpose::BestModel
                                                          : Evaluations::Purpose::Curve};
  BestModel best{options, out, roster, stats.checkpoints.newest};
  FailureLog failures{out, roster, metrics};
  FailureDetector detector{options, out, roster};
  ScriptStates scripts{options, out, roster, stats};
  Checkpointer checkpointer{options, out, roster, strategy, log, scripts, stats};
  Admission admission{options, out, roster, strategy, detector, stats};
  DataSetAgreement data_set{options, out, roster, admission, stats};
  MainScriptRelay relay{out, roster};
};

}  // namespace paceline::parameter_server
