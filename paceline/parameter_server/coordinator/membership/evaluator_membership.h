#pragma once

#include "paceline/parameter_server/coordinator/stages.h"

namespace paceline::parameter_server {

// Decides whether the evaluator is in the run, and whether its scores end the training.
class EvaluatorMembership {
 public:
  // Both references outlive the object.
  EvaluatorMembership(SharedParts& run, Stages& stages) : run_(run), stages_(stages) {}

  void take(const protocol::Join& join);
  void take(const protocol::Evaluated& evaluated, const Payload& weights);
  void repeat_questions();
  void died(const core::ProcessDied& died);
  void remove(core::Failure failure, bool returns = true);
  void remove_if_silent();

 private:
  SharedParts& run_;
  Stages& stages_;
};

}  // namespace paceline::parameter_server
