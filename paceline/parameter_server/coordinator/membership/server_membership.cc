#include "paceline/parameter_server/coordinator/membership/server_membership.h"

#include "paceline/base/text.h"

namespace paceline::parameter_server {

bool ServerMembership::accepts(std::uint32_t server, const protocol::Message& message) {
  const Roster::Server& known = run_.roster.servers()[server];
  const auto* registration = std::get_if<protocol::Register>(&message);
  if (registration == nullptr) return !known.is_foreign;
  if (!is_ours(server, *registration)) return false;
  // A repetition may come late. Only the first one on a link shows a server that is behind.
  return known.is_foreign || !known.has_spoken || registration->process_id != known.process_id ||
         registration->decided >= run_.log.done(server);
}

// A host that was cut off may still have a server of an earlier generation. A server of this
// generation counts once it has promised to obey no earlier coordinator.
bool ServerMembership::is_ours(std::uint32_t server, const protocol::Register& message) {
  const core::RunHistory& history = run_.options.history;
  if (message.generation == history.generation && message.term == history.term) return true;
  run_.roster.distrust(server);
  if (message.generation == history.generation) {
    run_.out.send(server_node(server), protocol::Lead{history.generation, history.term});
  } else {
    run_.out.emit(core::Disconnect{server_node(server)});
    run_.roster.disconnected(server_node(server), run_.out.now());
  }
  return false;
}

void ServerMembership::take(std::uint32_t server, const protocol::Register& message) {
  if (message.process_id == 0) return;
  const std::string name = to_string(server_node(server));
  const bool is_new = run_.roster.servers()[server].process_id != message.process_id;
  const bool has_decisions = !stages_.recovery();
  if (!run_.roster.registered(server, message) &&
      (has_decisions || run_.options.history.term > 0)) {
    return lose(cat(name, " came back without its part of the parameters"));
  }
  if (has_decisions &&
      (message.decided < run_.log.done(server) || message.decided > run_.log.last())) {
    return lose(cat(name, " came back at decision ", message.decided,
                    ", but it had acknowledged decision ", run_.log.done(server)));
  }
  if (stages_.startup()) {
    if (const std::optional<core::Stop> stop = stages_.startup()->take(server, message))
      return stages_.finish(*stop);
  }
  run_.admission.configure(server);
  run_.log.send_missing(server);
  if (is_new) run_.admission.welcome_all();
  workers_.admit_deferred();
}

void ServerMembership::take(std::uint32_t server, const protocol::Initialised&) {
  if (run_.roster.initialised(server)) stages_.try_start();
}

void ServerMembership::take(std::uint32_t server, const protocol::Pong& pong) {
  run_.admission.server_answered(server, pong.number);
  if (run_.checkpointer.abandon_if_lost(server) && stages_.shutdown())
    stages_.shutdown()->collect();
}

void ServerMembership::tick() {
  if (const auto server = run_.detector.lost_server(run_.stats.server_silence)) {
    const NodeId node = server_node(*server);
    if (!run_.stats.model.saved)
      run_.failures.note(core::failure_of(node, core::FailureCause::Silence, "was silent"));
    lose(cat(to_string(node), " has been silent for ",
             seconds_text(run_.stats.server_silence[*server]),
             "; its part of the parameters is lost with it"));
    if (stages_.is_finished()) return;
  }
  for (std::uint32_t s = 0; s < run_.options.servers; ++s) {
    const Roster::Server& server = run_.roster.servers()[s];
    if (server.process_id != 0 && server.up) run_.log.send_overdue(s);
  }
}

// Once the last model is collected, only its evaluation needs the servers.
void ServerMembership::lose(const std::string& why, core::Successor successor) {
  if (!stages_.shutdown() || !stages_.shutdown()->has_model()) {
    return stages_.finish({.exit_code = ExitCode::Failed, .why = why, .successor = successor});
  }
  run_.roster.evaluator().is_gone = true;
}

}  // namespace paceline::parameter_server
