#include "paceline/cluster/requests.h"

#include <algorithm>
#include <memory>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/cluster/hosts.h"

namespace paceline::cluster {
namespace {

constexpr std::size_t kMaxOpenRequests = kMaxHosts;

// A machine's former agents may still be in the map, so a present one goes first.
Result<HostId> find_machine(const ClusterMap& map, const std::string& text) {
  std::vector<const Host*> found;
  for (const Host& host : map.hosts) {
    const std::string& address = host.offer.address;
    if (text == cat(host.id)) return host.id;
    const bool has_address = text == address || text == address.substr(0, address.rfind(':'));
    if (!text.empty() && (text == host.offer.name || has_address)) found.push_back(&host);
  }
  const auto is_lost = [](const Host* host) { return host->presence == Presence::Lost; };
  if (!std::ranges::all_of(found, is_lost)) std::erase_if(found, is_lost);
  if (found.size() == 1) return found.front()->id;
  return invalid(cat("the run has ", found.empty() ? "no machine" : "several machines", " named ",
                     text.substr(0, kMaxReportText)),
                 "give the machine's id, which `paceline status` shows. If it has left, `paceline "
                 "revoke` keeps it out");
}

Status check_removable(const ClusterMap& map, const Host& host) {
  if (host.id == kFirstHost && host.presence == Presence::Active) {
    return invalid("the run was started on that machine, so it stays",
                   "end the run with `paceline stop`");
  }
  if (host.id == map.leader && successor_of(map, host.id) == nullptr) {
    return invalid("no other machine could lead the run",
                   "let another machine join first, or end the run with `paceline stop`");
  }
  return {};
}

}  // namespace

void Requests::add(const Asked& asked) {
  if (open_.size() < kMaxOpenRequests) return open_.push_back({asked, parts_.turn.now});
  parts_.turn.emit(
      Reply{asked.id, Error{Code::Unavailable, "the run has too many requests", "try again"}});
}

void Requests::apply(ClusterMap& map) {
  const std::string token = map.token;
  for (Open& open : open_) {
    if (open.error) continue;
    if (!open.is_applied) open.token = token;
    const Status status = std::visit([&](const auto& request) { return apply(map, open, request); },
                                     open.asked.request);
    if (!status) open.error = status.error();
    open.is_applied = true;
  }
}

Status Requests::apply(ClusterMap& map, Open&, const Admit& request) const {
  // An expelled host must not come back under a new key before the token has changed.
  const bool is_closed = request.token != map.token || std::ranges::any_of(map.hosts, is_expelled);
  if (is_closed && map.find_key(request.offer.key) == nullptr) {
    return fail(Code::Refused, "the run's token has changed", "ask the owner for the new token");
  }
  return admit(map, request.offer, parts_.options);
}

Status Requests::apply(ClusterMap& map, Open&, const StopRun& stop) const {
  if (map.stopping && is_stop_request(map.stopping->exit_code)) return {};
  map.stopping = {ExitCode::Terminated, stop.who.substr(0, kMaxReportText)};
  return {};
}

Status Requests::apply(ClusterMap& map, Open& open, const core::SaveNow& save) const {
  if (open.is_applied) return {};
  const Child* const child = parts_.children.living(kCoordinator);
  if (map.stopping || child == nullptr || !child->stats ||
      child->stats->phase != core::Phase::Training) {
    return invalid("the run does not train now", "try again when it does");
  }
  parts_.children.tell(kCoordinator, save);
  return {};
}

// The Planner finishes the removal, even if nobody waits for the answer any more.
Status Requests::apply(ClusterMap& map, Open& open, const Remove& remove) const {
  if (!open.removed) {
    const Result<HostId> id = find_machine(map, remove.machine);
    if (!id) return fail(id.error());
    if (Status may = check_removable(map, *map.find(*id)); !may) return may;
    open.removed = *id;
  }
  if (Host* const host = map.find(*open.removed)) host->presence = Presence::Expelled;
  return {};
}

// A host that is gone may still be in the map. It could come back with its key and learn the new
// token, so it is expelled. The Planner then changes the token.
Status Requests::apply(ClusterMap& map, Open& open, const Revoke&) const {
  if (open.token != map.token) return {};
  const auto hands_over = [&](const Host& host) {
    return host.presence == Presence::Leaving &&
           (host.id == map.leader || holds_a_shard(map, host.id));
  };
  if (std::ranges::any_of(map.hosts, hands_over))
    return fail(Code::Unavailable, "a machine is still leaving", "try again, or remove it");
  for (Host& host : map.hosts) {
    if (host.presence != Presence::Active && host.id != kFirstHost && host.id != map.leader)
      host.presence = Presence::Expelled;
  }
  if (std::ranges::none_of(map.hosts, is_expelled)) change_token(map, parts_.options);
  return {};
}

bool Requests::is_done(const ClusterMap& map, const Open& open) {
  const Request& request = open.asked.request;
  if (!open.is_applied) return false;
  if (const auto* admit = std::get_if<Admit>(&request)) return map.find_key(admit->offer.key);
  if (std::holds_alternative<StopRun>(request)) return map.stopping.has_value();
  if (std::holds_alternative<Revoke>(request)) return map.token != open.token;
  return !open.removed || map.find(*open.removed) == nullptr;
}

std::optional<Reply> Requests::reply_to(const ClusterMap& map, std::optional<HostId> leader,
                                        const Open& open) const {
  const std::uint64_t id = open.asked.id;
  if (open.error) return Reply{id, open.error};
  if (is_done(map, open)) return Reply{.id = id, .map = std::make_shared<const ClusterMap>(map)};
  const Host* next = leader ? map.find(*leader) : nullptr;
  // An expelled leader must not learn the new token, so its successor finishes the removal.
  const Host* const self = map.find(parts_.self);
  if (self != nullptr && is_expelled(*self)) next = successor_of(map, parts_.self);
  if (next != nullptr && next->id != parts_.self && !is_expelled(*next) &&
      !next->offer.address.empty()) {
    return Reply{.id = id, .redirect = next->offer.address};
  }
  if (!parts_.turn.has_come(open.since + 3 * parts_.options.election_timeout)) return std::nullopt;
  return Reply{id, Error{Code::Unavailable, "the run's machines cannot reach each other now",
                         "try again when most of them can"}};
}

void Requests::answer(const ClusterMap& map, std::optional<HostId> leader) {
  std::erase_if(open_, [&](const Open& open) {
    std::optional<Reply> reply = reply_to(map, leader, open);
    if (reply) parts_.turn.emit(std::move(*reply));
    return reply.has_value();
  });
}

void Requests::refuse_all(const Error& error) {
  for (const Open& open : std::exchange(open_, {})) parts_.turn.emit(Reply{open.asked.id, error});
}

}  // namespace paceline::cluster
