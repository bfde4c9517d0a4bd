#include "paceline/parameter_server/coordinator/membership/admission.h"

#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/agreement.h"

namespace paceline::parameter_server {

Admission::Admission(const CoordinatorOptions& options, core::Outbox& out, Roster& roster,
                     Strategy& strategy, const FailureDetector& detector, core::RunStats& stats)
    : options_(options),
      out_(out),
      roster_(roster),
      strategy_(strategy),
      detector_(detector),
      stats_(stats),
      restored_at_(options_.servers) {}

// ---- servers ----

void Admission::configure(std::uint32_t server) {
  if (options_.history.term > 0 && !roster_.all_registered()) return;
  roster_.choose_initialiser();  // The message names it.
  const auto message = roster_.configure(server);
  if (!message) return;
  out_.send(server_node(server), *message);
  if (options_.model_for_servers() && !restored_at_[server]) restore(server, *message);
}

void Admission::configure_all() {
  for (std::uint32_t s = 0; s < options_.servers; ++s) configure(s);
}

void Admission::restore(std::uint32_t server, const protocol::Configure& configure) {
  restored_at_[server] = detector_.last_ping();
  const core::Checkpoint& checkpoint = *options_.model_for_servers();
  const Payload part =
      core::part_of(checkpoint, roster_.tensors(), configure.begin, configure.count,
                    configure.optimizer_configs, options_.make_draft);
  const bool has_state = size_of(part) > configure.count * sizeof(float);
  const bool had_state = !checkpoint.optimizer_configs.empty();
  if (had_state && server == 0 &&
      !std::ranges::equal(configure.optimizer_configs, checkpoint.optimizer_configs,
                          core::keep_same_state)) {
    out_.log(core::Level::Warning,
             "the optimizer differs from the checkpoint's, and starts with an empty state");
  }
  out_.send(server_node(server),
            protocol::Initialise{
                checkpoint.version,
                has_state ? core::scalars_of(checkpoint, roster_.tensors()) : std::vector<float>(),
                checkpoint.progress()},
            part);
}

void Admission::server_answered(std::uint32_t server, std::uint64_t ping) {
  if (restored_at_[server] && *restored_at_[server] < ping) restored_at_[server].reset();
}

// ---- workers and the evaluator ----

void Admission::refuse(NodeId node, const std::string& why) {
  // The process's own host shows the reason too.
  const bool is_remote = node.role == Role::Worker && roster_.is_remote({node.index});
  out_.log(is_remote ? core::Level::Warning : core::Level::Info,
           cat("refused ", to_string(node), ": ", why), core::about(node));
  out_.send(node, protocol::Expelled{0, why});
}

Status Admission::check(WorkerId worker, const protocol::Join& join) {
  if (options_.history.resume && !roster_.has_model()) {
    if (auto ok = core::check_resume(*options_.history.resume, join.profile, join.untrained); !ok)
      return ok;
  }
  if (options_.history.resume) {
    const core::BatchSplit saved = core::BatchSplit::of(options_.history.resume->start);
    if (auto ok = core::BatchSplit::of(join.start).fits(saved); !ok) return ok;
    if (auto ok = fits(*options_.history.resume, join.tensors, join.dataset_size); !ok) return ok;
    if (auto ok = core::check_inputs(join, options_.history.resume->inputs); !ok) return ok;
  }
  return roster_.fits(worker_node(worker), join);
}

std::optional<Admission::Admitted> Admission::admit(WorkerId worker, const protocol::Join& join) {
  const NodeId node = worker_node(worker);
  const bool is_first = !roster_.has_model();
  if (const Status fits = check(worker, join); !fits) {
    refuse(node, to_string(fits.error()));
    return std::nullopt;
  }
  if (is_first && options_.history.resume)
    core::note_edits(stats_, out_, *options_.history.resume, join.profile, join.untrained);
  stats_.start = roster_.start();
  const bool was_in = roster_.is_in(worker);
  const auto [status, incarnation] = roster_.admit(worker, join, out_.now());
  // The first script's partitions decide the code that the servers get.
  if (incarnation != 0) strategy_.take(worker, *roster_.machines().of(worker), join);
  configure_all();
  if (status == Roster::JoinStatus::Replaced) {
    refuse(node, cat("another process took the slot of ", to_string(node)));
  }
  if (incarnation == 0) return std::nullopt;
  const bool is_new = status == Roster::JoinStatus::Admitted;
  if (is_new) core::note_profile(stats_, out_, worker, join.profile, roster_.profile());
  return Admitted{.is_new = is_new, .replaces = is_new && was_in, .is_first = is_first};
}

void Admission::welcome(WorkerId worker, const Admitted& admitted, bool is_adopted) {
  if (admitted.is_new) {
    out_.log(core::Level::Info,
             cat("worker ", worker, " is in (incarnation ", roster_.incarnation(worker), ")",
                 is_adopted ? ", and goes on with its step" : ""));
  }
  if (admitted.is_first) return welcome_all();
  welcome(worker_node(worker));
}

bool Admission::admit_evaluator(const protocol::Join& join) {
  if (const Status fits = roster_.fits(kEvaluator, join); !fits) {
    refuse(kEvaluator, to_string(fits.error()));
    return false;
  }
  configure_all();
  Roster::Evaluator& evaluator = roster_.evaluator();
  evaluator.in = true;
  evaluator.is_gone = false;
  evaluator.attempt = join.attempt;
  welcome(kEvaluator);
  return true;
}

void Admission::welcome(NodeId node) {
  if (auto message = roster_.welcome(node)) out_.send(node, std::move(*message));
}

void Admission::welcome_all() {
  for (const WorkerId worker : roster_.members()) welcome(worker_node(worker));
  if (roster_.evaluator().in) welcome(kEvaluator);
}

void Admission::welcome_initialiser() {
  configure_all();
  if (const auto worker = roster_.choose_initialiser()) welcome(worker_node(*worker));
}

void Admission::readmit_all(const std::string& why) {
  for (const WorkerId worker : roster_.members()) {
    out_.send(worker_node(worker), protocol::Expelled{roster_.incarnation(worker), why});
    roster_.leave(worker, out_.now());
    roster_.await(worker, true);
  }
}

}  // namespace paceline::parameter_server
