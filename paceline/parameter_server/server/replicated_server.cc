#include "paceline/parameter_server/server/replicated_server.h"

#include <algorithm>
#include <optional>
#include <utility>

namespace paceline::core::ps {
namespace {

// The backup's link also carries the pushes of many workers, so it may be much slower than during
// the copy.
constexpr int kPatienceOverCopy = 8;
constexpr Duration kMaxPatience = std::chrono::seconds(60);
constexpr Duration kShowLifeAfter = std::chrono::seconds(1);
constexpr std::size_t kMaxWaitingAnswers = 1U << 16U;  // Peers ask again for those beyond.

// Returns the only node that may send this message, or nothing if the backup does not need it.
std::optional<NodeId> origin_of(const protocol::Message& message) {
  if (const auto* push = std::get_if<protocol::Push>(&message))
    return worker_node(push->push.worker);
  const bool is_of_the_coordinator = std::holds_alternative<protocol::Decide>(message) ||
                                     std::holds_alternative<protocol::Configure>(message) ||
                                     std::holds_alternative<protocol::Lead>(message) ||
                                     std::holds_alternative<protocol::Finish>(message);
  return is_of_the_coordinator ? std::optional(kCoordinator) : std::nullopt;
}

}  // namespace

ReplicatedServer::ReplicatedServer(ServerOptions options, BufferPool& pool, std::string follows)
    : self_(server_node(options.index)),
      backup_(backup_node(options.index)),
      server_(std::move(options), pool),
      leader_(std::move(follows)) {}

Outputs ReplicatedServer::step(Time now, const Input& input, Outputs outputs) {
  if (follows()) {
    follow(now, input, outputs);
  } else {
    lead(now, input, outputs);
  }
  return outputs;
}

// ---- the server ----

void ReplicatedServer::lead(Time now, const Input& input, Outputs& outputs) {
  if (!attend_to_backup(now, input, outputs)) serve(now, input, outputs);
  if (std::holds_alternative<TimerFired>(input)) look_at_the_backup(now, outputs);
  if (is_linked_ && copied_ == 0 && dropping_ == 0 && server_.can_be_copied()) copy(now, outputs);
}

// Returns false if the input is for the Server.
bool ReplicatedServer::attend_to_backup(Time now, const Input& input, Outputs& outputs) {
  if (const auto* up = std::get_if<PeerUp>(&input); up != nullptr && up->node == backup_) {
    lose_backup(outputs);  // An earlier backup may still count.
    is_linked_ = true;
  } else if (const auto* down = std::get_if<PeerDown>(&input); down && down->node == backup_) {
    lose_backup(outputs);
  } else if (const auto* dropped = std::get_if<BackupDropped>(&input)) {
    if (is_replicated_ && dropped->copy == copied_) {
      lose_backup(outputs);
      outputs.emplace_back(Disconnect{backup_});
    }
    if (dropping_ == 0 || dropped->copy != dropping_) return true;
    dropping_ = 0;
    release(outputs);
  } else if (const auto* received = std::get_if<Received>(&input)) {
    if (received->from == self_) return true;  // Only a backup takes a Copy.
    if (received->from != backup_) return false;
    const auto* pong = std::get_if<protocol::Pong>(&received->message);
    if (pong != nullptr && is_linked_) answered(now, pong->number, outputs);
  } else {
    return false;
  }
  return true;
}

void ReplicatedServer::serve(Time now, const Input& input, Outputs& outputs) {
  if (copied_ == 0 && dropping_ == 0) {
    outputs = server_.step(now, input, std::move(outputs));
    return;
  }
  if (const auto* up = std::get_if<PeerUp>(&input)) {
    // Answers for an earlier link would mislead a new coordinator.
    std::erase_if(waiting_, [&](const Waiting& each) { return each.send.to == up->node; });
  }
  if (relay(input, outputs)) ask(outputs);
  const bool holds = dropping_ != 0 || (holds_since_ > 0 && answered_ < asked_);
  for (Output& output : server_.step(now, input)) {
    auto* const send = std::get_if<Send>(&output);
    if (!holds || send == nullptr || std::holds_alternative<protocol::Failed>(send->message)) {
      outputs.push_back(std::move(output));
    } else if (waiting_.size() < kMaxWaitingAnswers) {
      waiting_.push_back({asked_, now, std::move(*send)});
    }
  }
}

void ReplicatedServer::copy(Time now, Outputs& outputs) {
  auto [copy, payload] = server_.copy();
  outputs.emplace_back(Send{backup_, std::move(copy), std::move(payload)});
  for (const auto& [push, gradient] : server_.held_pushes()) {
    outputs.emplace_back(Send{backup_, push, gradient});
  }
  ask(outputs);
  copied_ = asked_;
  heard_ = now;
}

// Returns true if the backup gets the input too. Other inputs do not change the shard.
bool ReplicatedServer::relay(const Input& input, Outputs& outputs) {
  const auto* received = std::get_if<Received>(&input);
  if (received == nullptr || copied_ == 0 || server_.ignores(*received)) return false;
  const std::optional<NodeId> origin = origin_of(received->message);
  if (origin != received->from) return false;
  outputs.emplace_back(Send{backup_, received->message, received->payload});
  return true;
}

// A link keeps its order: once this is answered, the backup has all that came before.
void ReplicatedServer::ask(Outputs& outputs) {
  outputs.emplace_back(Send{backup_, protocol::Ping{++asked_}, nullptr});
}

void ReplicatedServer::answered(Time now, std::uint64_t number, Outputs& outputs) {
  if (copied_ == 0 || number <= answered_ || number > asked_) return;
  answered_ = number;
  const Duration took = now - std::exchange(heard_, now);
  if (holds_since_ == 0) {
    holds_since_ = asked_;
    patience_ = std::min(kPatience + kPatienceOverCopy * took, kMaxPatience);
  }
  if (answered_ >= holds_since_ && !std::exchange(is_replicated_, true)) {
    outputs.emplace_back(Replicated{true, copied_});
  }
  release(outputs);
}

void ReplicatedServer::release(Outputs& outputs) {
  while (dropping_ == 0 && !waiting_.empty() && waiting_.front().after <= answered_) {
    outputs.emplace_back(std::move(waiting_.front().send));
    waiting_.pop_front();
  }
}

void ReplicatedServer::lose_backup(Outputs& outputs) {
  if (std::exchange(is_replicated_, false)) {
    dropping_ = copied_;
    outputs.emplace_back(Replicated{false, copied_});
  }
  is_linked_ = false;
  copied_ = holds_since_ = 0;
  answered_ = asked_;
  release(outputs);
}

void ReplicatedServer::look_at_the_backup(Time now, Outputs& outputs) {
  const bool was_frozen = now - std::exchange(looked_, now) > kFrozen;
  if (waiting_.empty()) return;
  if (was_frozen) heard_ = now;
  // The answers to the coordinator's pings wait too, and it must not take this server for dead.
  if (now - waiting_.front().since > kShowLifeAfter) {
    outputs.emplace_back(Send{kCoordinator, protocol::Ping{}, nullptr});
  }
  if (copied_ == 0 || now - std::max(heard_, waiting_.front().since) <= patience_) return;
  outputs.emplace_back(Log{Level::Warning, "its backup does not answer; going on without it"});
  lose_backup(outputs);
  outputs.emplace_back(Disconnect{backup_});
}

// ---- the backup ----

void ReplicatedServer::follow(Time now, const Input& input, Outputs& outputs) {
  if (std::holds_alternative<Started>(input)) {
    outputs.emplace_back(Connect{self_, leader_});
  } else if (const auto* stop = std::get_if<StopRequested>(&input)) {
    outputs.emplace_back(Stop{stop->exit_code, stop->why});
  } else if (std::holds_alternative<TakeOver>(input)) {
    if (has_copy_) leader_.clear();
    outputs.emplace_back(has_copy_
                             ? Stop{ExitCode::Ok, "it goes on in its server's place"}
                             : Stop{ExitCode::Failed, "its server died before it had a copy"});
  }
  const auto* received = std::get_if<Received>(&input);
  if (received == nullptr || received->from != self_) return;
  if (const auto* ping = std::get_if<protocol::Ping>(&received->message)) {
    answered_ = asked_ = ping->number;  // So its own copies will have other numbers.
    return outputs.emplace_back(Send{self_, protocol::Pong{ping->number}, nullptr}), void();
  }
  if (const auto* finish = std::get_if<protocol::Finish>(&received->message)) {
    return outputs.emplace_back(Stop{ExitCode::Ok, finish->why}), void();
  }
  Received original = *received;  // It looks as it did for the server.
  original.from = origin_of(received->message).value_or(self_);
  has_copy_ = has_copy_ || std::holds_alternative<protocol::Copy>(received->message);
  if (!has_copy_) return;
  for (Output& output : server_.step(now, original)) {  // Only the server sends answers.
    const bool is_its_own =
        std::holds_alternative<Stop>(output) || std::holds_alternative<Record>(output);
    if (is_its_own) outputs.push_back(std::move(output));
  }
}

}  // namespace paceline::core::ps
