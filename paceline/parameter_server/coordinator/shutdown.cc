#include "paceline/parameter_server/coordinator/shutdown.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::parameter_server {

Shutdown::Shutdown(SharedParts& run, Publisher& publisher, core::Stop reason,
                   std::optional<core::Stop> requested)
    : options_(run.options),
      out_(run.out),
      roster_(run.roster),
      publisher_(publisher),
      evaluations_(run.evaluations),
      checkpointer_(run.checkpointer),
      stats_(run.stats),
      reason_(std::move(reason)),
      requested_(std::move(requested)),
      since_(out_.now()),
      reminder_(since_) {}

void Shutdown::save(core::Checkpoint model) {
  stats_.model.sha256 = core::sha256_of(model);
  stats_.model.saved = model.version;
  has_model_ = true;
  since_ = out_.now();
  const bool is_complete = reason_.exit_code == ExitCode::Ok;
  checkpointer_.write(is_complete ? core::Save::When::Complete : core::Save::When::Stopped,
                      std::move(model));
  if (is_complete && !requested_) ask_for_evaluation();
}

// A complete run still saves its model, and then ends with the code of the stop.
void Shutdown::request(const core::Stop& stop) {
  const bool is_saving = !has_model_ || checkpointer_.is_writing();
  is_abandoned_ = is_abandoned_ || (is_saving && core::is_forced_stop(reason_, stop));
  if (!has_model_ || !requested_ || requested_->exit_code == ExitCode::Ok) requested_ = stop;
}

void Shutdown::evaluator_joined() {
  if (has_model_) ask_for_evaluation();
}

void Shutdown::evaluator_left() {
  if (has_model_) since_ = out_.now();
}

bool Shutdown::is_evaluated() const {
  return std::ranges::any_of(stats_.evaluations, [&](const core::EvaluationStats& evaluation) {
    return evaluation.version == stats_.model.saved;
  });
}

// The evaluator skips the versions that wait before the saved one.
void Shutdown::ask_for_evaluation() {
  if (const auto open = evaluations_.make_last(*stats_.model.saved))
    return out_.send(kEvaluator, *open);
  if (roster_.evaluator().in && !is_evaluated()) publisher_.evaluate_last();
}

// The accuracy that the run reports must belong to the saved model. So the run waits as long as the
// evaluator works, and for a while if the evaluator is starting.
bool Shutdown::awaits_evaluator() {
  if (roster_.evaluator().is_gone) return false;
  const Duration waited = out_.now() - since_;
  if (!roster_.evaluator().in) return waited <= options_.timeouts.evaluator;
  if (reminder_.is_due(out_.now())) {
    out_.log(core::Level::Info, cat("waiting for the last evaluation, for ", seconds_text(waited)));
  }
  return true;
}

std::optional<core::Stop> Shutdown::outcome() {
  if (is_abandoned_) return core::forced_stop();
  if (checkpointer_.is_deferred()) since_ = out_.now();  // The servers are not asked yet.
  const bool is_complete = reason_.exit_code == ExitCode::Ok;
  if (const auto server = checkpointer_.missing_server()) {
    const Duration limit = options_.timeouts.save + roster_.transfer_time();
    if (out_.now() - since_ <= limit) return std::nullopt;
    return core::Stop{
        is_complete ? ExitCode::Failed : reason_.exit_code,
        cat(reason_.why, "; the model is not saved: ", to_string(server_node(*server)),
            " did not send its part within ", seconds_text(limit))};
  }
  if (!has_model_ || checkpointer_.is_writing()) return std::nullopt;
  if (!is_complete) return reason_;
  if (requested_) return requested_;
  if (!options_.evaluation.enabled || is_evaluated()) return reason_;
  if (awaits_evaluator()) return std::nullopt;
  out_.log(core::Level::Warning,
           "the saved model was not evaluated: the evaluator or a server is gone");
  return reason_;
}

}  // namespace paceline::parameter_server
