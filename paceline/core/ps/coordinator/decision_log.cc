#include "paceline/core/ps/coordinator/decision_log.h"

#include <algorithm>
#include <utility>

namespace paceline::core::ps {

const protocol::Decide& DecisionLog::add(protocol::Decide decide, Time now) {
  decide.number = ++last_;
  for (Server& server : servers_) {
    if (server.done + 1 == last_) server.sent = now;
  }
  return kept_.emplace_back(std::move(decide));
}

void DecisionLog::take_over(std::uint64_t last, const std::vector<std::uint64_t>& done,
                            std::vector<protocol::Decide> missing, Time now) {
  last_ = last;
  kept_ = std::move(missing);
  forgotten_ = 0;
  for (std::size_t s = 0; s < servers_.size(); ++s) servers_[s] = {.done = done[s], .sent = now};
}

std::uint64_t DecisionLog::done() const {
  return std::ranges::min(servers_, {}, &Server::done).done;
}

void DecisionLog::done(std::uint32_t index, std::uint64_t number, std::uint64_t repeated,
                       Time now) {
  if (number > last_) return;
  Server& server = servers_[index];
  if (number > server.done) server.sent = now;
  server.done = std::max(server.done, number);
  server.repeated = std::max(server.repeated, repeated);
  const std::uint64_t least = done();
  while (forgotten_ < kept_.size() && kept_[forgotten_].number <= least) {
    kept_[forgotten_++] = {};
  }
  if (2 * forgotten_ > kept_.size()) {  // This costs O(1) a decision, amortised.
    kept_.erase(kept_.begin(), kept_.begin() + static_cast<std::ptrdiff_t>(forgotten_));
    forgotten_ = 0;
  }
}

std::uint64_t DecisionLog::repeated() const {
  std::uint64_t sum = 0;
  for (const Server& server : servers_) sum += server.repeated;
  return sum;
}

std::span<const protocol::Decide> DecisionLog::overdue(std::uint32_t server, Time now) {
  if (servers_[server].done == last_ || now - servers_[server].sent < kRepeat) return {};
  return missing(server, now);
}

std::span<const protocol::Decide> DecisionLog::missing(std::uint32_t server, Time now) {
  servers_[server].sent = now;
  return std::span(kept_).last(last_ - servers_[server].done);
}

const protocol::Decide& DecisionLog::publish(protocol::Decide decide, Outbox& out) {
  decide.done = done();
  const protocol::Decide& numbered = add(std::move(decide), out.now());
  for (std::uint32_t s = 0; s < servers_.size(); ++s) out.send(server_node(s), numbered);
  return numbered;
}

void DecisionLog::send_overdue(std::uint32_t server, Outbox& out) {
  for (const auto& decide : overdue(server, out.now())) out.send(server_node(server), decide);
}

void DecisionLog::send_missing(std::uint32_t server, Outbox& out) {
  for (const auto& decide : missing(server, out.now())) out.send(server_node(server), decide);
}

}  // namespace paceline::core::ps
