#include "paceline/parameter_server/coordinator/decision_log.h"

#include <algorithm>
#include <utility>

namespace paceline::core::ps {

const protocol::Decide& DecisionLog::publish(protocol::Decide decide) {
  decide.done = done();
  decide.number = ++last_;
  for (std::uint32_t s = 0; s < servers_.size(); ++s) {
    if (done(s) + 1 == last_) servers_[s].sent = out_.now();
    out_.send(server_node(s), decide);
  }
  return kept_.emplace_back(std::move(decide));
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
  const std::uint64_t least = done();
  while (!kept_.empty() && kept_.front().number <= least) kept_.pop_front();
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
  }
}

}  // namespace paceline::core::ps
