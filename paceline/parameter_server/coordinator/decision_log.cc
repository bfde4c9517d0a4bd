#include "paceline/parameter_server/coordinator/decision_log.h"

#include <algorithm>
#include <cmath>
#include <utility>

namespace paceline::parameter_server {
namespace {

bool lacks_norms(const protocol::Decide& decide) {
  return std::ranges::any_of(decide.updates, &protocol::Update::lacks_norm);
}

}  // namespace

const protocol::Decide& DecisionLog::publish(protocol::Decide decide) {
  decide.done = done();
  decide.number = ++last_;
  for (std::uint32_t s = 0; s < servers_.size(); ++s) {
    if (done(s) + 1 == last_) servers_[s].sent = out_.now();
    out_.send(server_node(s), decide);
  }
  return kept_.emplace_back(std::move(decide));
}

void DecisionLog::take(std::uint32_t index, const protocol::ShardNorms& norms) {
  const auto open = std::ranges::find_if(kept_, lacks_norms);
  if (open == kept_.end() || open->number != norms.number) return;
  if (norms.squares.size() != open->updates.size()) return;
  servers_[index].norms = norms;
  const auto has_answered = [&](const Server& each) { return each.norms.number == norms.number; };
  if (!std::ranges::all_of(servers_, has_answered)) return;
  for (std::size_t u = 0; u < open->updates.size(); ++u) {
    if (!open->updates[u].lacks_norm()) continue;
    double square = 0;
    for (const Server& server : servers_) square += server.norms.squares[u];
    open->updates[u].norm = std::sqrt(square);
  }
  for (std::uint32_t s = 0; s < servers_.size(); ++s) {
    done(s, norms.number - 1, 0);  // A server measures only its next decision.
    send_missing(s);
  }
}

void DecisionLog::take_over(std::uint64_t last, const std::vector<std::uint64_t>& done,
                            std::deque<protocol::Decide> missing) {
  last_ = last;
  kept_ = std::move(missing);
  for (std::size_t s = 0; s < servers_.size(); ++s)
    servers_[s] = {.done = done[s], .sent = out_.now()};
}

std::uint64_t DecisionLog::done() const {
  return std::ranges::min(servers_, {}, &Server::done).done;
}

void DecisionLog::done(std::uint32_t index, std::uint64_t number, std::uint64_t repeated) {
  if (number > last_) return;
  Server& server = servers_[index];
  if (number > server.done) server.sent = out_.now();
  server.done = std::max(server.done, number);
  server.repeated = std::max(server.repeated, repeated);
  const std::uint64_t min_done = done();
  while (!kept_.empty() && kept_.front().number <= min_done) kept_.pop_front();
}

std::uint64_t DecisionLog::repeated() const {
  std::uint64_t sum = 0;
  for (const Server& server : servers_) sum += server.repeated;
  return sum;
}

void DecisionLog::send_overdue(std::uint32_t server) {
  if (done(server) < last_ && out_.now() - servers_[server].sent >= kRepeat) send_missing(server);
}

void DecisionLog::send_missing(std::uint32_t server) {
  servers_[server].sent = out_.now();
  for (const protocol::Decide& decide : kept_) {
    if (decide.number > done(server)) out_.send(server_node(server), decide);
    if (lacks_norms(decide)) return;  // The server would ignore the later ones.
  }
}

}  // namespace paceline::parameter_server
