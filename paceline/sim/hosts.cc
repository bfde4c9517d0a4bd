#include "paceline/sim/hosts.h"

#include <algorithm>

#include "paceline/base/text.h"
#include "paceline/cluster/coordinator_keeper.h"

namespace paceline::sim {
namespace {

constexpr Duration kNotice = std::chrono::milliseconds(5);  // Delay until an agent notices a death.
constexpr Duration kTrafficEvery = std::chrono::milliseconds(500);
constexpr Duration kAskAgain = std::chrono::seconds(1);
constexpr Duration kFetch = std::chrono::seconds(2);  // Time to copy a checkpoint to another host.

}  // namespace

void Disk::add(std::shared_ptr<const core::Checkpoint> model) {
  auto& kept = model->optimizer_lag == 0 ? checkpoint : cached;
  if (!kept || kept->samples <= model->samples) kept = std::move(model);
}

void Disk::add_best_model(double loss) { best_loss = std::min(loss, best_loss.value_or(loss)); }

std::shared_ptr<const core::Checkpoint> Disk::newest(core::ModelPart part) const {
  const std::uint64_t whole = checkpoint ? checkpoint->saved_progress().of(part) : 0;
  return cached && cached->saved_progress().of(part) > whole ? cached : checkpoint;
}

std::shared_ptr<const core::Checkpoint> Disk::best() const {
  if (!cached || (checkpoint && checkpoint->samples >= cached->samples)) return checkpoint;
  core::Checkpoint adopted = *cached;
  if (checkpoint && adopted.optimizer_lag > 0) core::take_optimizers(adopted, *checkpoint);
  return std::make_shared<const core::Checkpoint>(std::move(adopted));
}

core::RunHistory Disk::history(const cluster::Spawn& spawn, bool resumes) const {
  core::RunHistory history =
      cluster::history_of(spawn.coordinator, spawn.generation, resumes ? best() : nullptr,
                          stats ? std::optional(*stats) : std::nullopt);
  history.best_loss = best_loss;
  return history;
}

Hosts::Hosts(World& world, const Scenario& scenario, cluster::Options options, Topology& topology,
             Network& network, Children& children)
    : world_(world),
      scenario_(scenario),
      options_(options),
      topology_(topology),
      network_(network),
      children_(children),
      rng_(Rng(scenario.seed).stream("hosts")),
      sites_(scenario.sites()) {
  network_.on_traffic = [this](Site from, Site to) { carried(from, to); };
}

void Hosts::begin() {
  start(0, cluster::kFirstHost, cluster::first_map(options_, offer_of(0), "token", "owner"));
  for (Site site = 1; site < sites_.size(); ++site) {
    if (scenario_.hosts[site].reboot_of) continue;
    world_.plan(world_.now() + scenario_.hosts[site].joins, [this, site] { join(site); });
  }
}

void Hosts::start(Site site, HostId id, cluster::ClusterMap map) {
  cluster::Options options = options_;
  options.seed = rng_.next();
  sites_[site].agent = std::make_unique<cluster::Agent>(options, id, std::move(map), world_.now());
  step(site, cluster::Tick{});
}

bool Hosts::is_running() const {
  return std::ranges::any_of(sites_, [](const Place& it) { return it.agent && !it.is_gone; });
}

// ---- what people do to hosts ----

cluster::Offer Hosts::offer_of(Site site) const {
  const HostSpec alone{.workers = scenario_.run.workers};
  const HostSpec& plan = scenario_.hosts.empty() ? alone : scenario_.hosts[site];
  const LinkOptions link = plan.link.value_or(LinkOptions{});
  const auto rate = static_cast<double>(link.upload > 0 ? link.upload : link.bytes_per_second);
  const std::string machine = key_of(first_site_of(site));
  const auto checkpoint = plan.reboot_of ? sites_[site].disk.best() : nullptr;
  core::SavedProgress saved = checkpoint ? checkpoint->saved_progress() : core::SavedProgress{};
  saved.best_loss = sites_[site].disk.best_loss;
  return {.name = machine,
          .key = key_of(site),
          .address = topology_.is_reachable(site) ? machine : "",
          .workers = plan.workers,
          .bytes_per_second = static_cast<std::uint64_t>(rate / scenario_.payload_scale),
          .checkpoint = saved,
          .round_trip_microseconds = static_cast<std::uint32_t>(2e6 * to_seconds(link.latency))};
}

Site Hosts::first_site_of(Site site) const {
  return scenario_.hosts.empty() ? site : scenario_.hosts[site].reboot_of.value_or(site);
}

// Two hosts may both believe that they lead. The one with the later term counts.
std::optional<Site> Hosts::leader() const {
  std::optional<Site> found;
  for (Site site = 0; site < sites_.size(); ++site) {
    if (!runs(site) || topology_.site_of_host(site, map(site).leader) != site) continue;
    if (!found || map(site).stamp > map(*found).stamp) found = site;
  }
  return found;
}

// The request goes to the leader, or at times to any host. A cut may lose it or its answer.
void Hosts::ask(std::optional<Site> from, cluster::Request request, Answer answer) {
  const auto any = static_cast<Site>(rng_.below(sites_.size()));
  const Site to = scenario_.agent_faults.of > 0 && rng_.chance(1, 8) ? any : leader().value_or(any);
  if (!runs(to) || !topology_.is_reachable(to) || !topology_.is_open(from.value_or(to), to)) return;
  asked_[++questions_] = [=, this](const cluster::Reply& reply) {
    if (reply.error) children_.note(to, cat("refuses a request: ", reply.error->what));
    if (topology_.is_open(to, from.value_or(to))) answer(reply);
  };
  post(to, world_.now(), cluster::Asked{questions_, std::move(request)});
}

void Hosts::join(Site site) {
  if (sites_[site].agent || end_ || !is_running()) return;
  world_.plan(world_.now() + kAskAgain, [this, site] { join(site); });
  const cluster::Admit admit{offer_of(site), map(leader().value_or(0)).token};
  ask(site, admit, [this, site](const cluster::Reply& reply) {
    if (!reply.map) return;
    world_.plan(world_.now() + scenario_.network.latency, [this, site, map = reply.map] {
      const cluster::Host* const self = map->find_key(key_of(site));
      if (self == nullptr) return children_.fail("a host is admitted with a map that lacks it");
      if (!sites_[site].agent) start(site, self->id, *map);
    });
  });
}

void Hosts::freeze(Site site, Duration length) {
  Place& place = sites_[site];
  place.frozen_until = std::max(place.frozen_until, world_.now() + length);
  for (const auto& [child, pid] : place.children) children_.pause(pid, length);
}

void Hosts::switch_off(Site site) {
  sites_[site].is_gone = true;
  network_.switch_off(site);
  kill_children(site, "its host is switched off");
  if (!is_running()) end_ = {{ExitCode::Failed, "the last host is switched off"}, site};
}

void Hosts::reboot(Site site) {
  for (Site next = 0; next < sites_.size(); ++next) {
    if (scenario_.hosts[next].reboot_of != first_site_of(site)) continue;
    if (std::exchange(sites_[next].is_booted, true)) continue;
    sites_[next].disk = sites_[site].disk;
    sites_[next].disk.stats = nullptr;
    return join(next);
  }
  children_.fail("the scenario has no site for a reboot");
}

// ---- inputs ----

void Hosts::say(Pid pid, cluster::Event event) {
  const auto child = child_of_.find(pid);
  if (child == child_of_.end()) return;
  const Site site = topology_.site_of(pid);
  if (const auto* stats = std::get_if<cluster::Stats>(&event))
    sites_[site].disk.stats = stats->stats;
  if (auto* stop = std::get_if<core::Stop>(&event))
    stop->run_exit_code = child->second.run_exit_code;
  post(site, std::max(world_.now(), sites_[site].posted),
       cluster::ChildSaid{child->second.id, std::move(event)});
}

void Hosts::took(Pid pid, const core::Input& input) {
  const auto ends_with = [&](std::optional<ExitCode> code) {
    if (code && child_of_.contains(pid)) child_of_[pid].run_exit_code = code;
  };
  if (const auto* received = std::get_if<core::Received>(&input)) {
    const auto* finish = std::get_if<protocol::Finish>(&received->message);
    if (finish != nullptr) ends_with(finish->exit_code);
    const auto* expelled = std::get_if<protocol::Expelled>(&received->message);
    if (expelled != nullptr &&
        (expelled->incarnation == 0 || options_.engine == core::Engine::Lockstep))
      say(pid, cluster::WorkerRefused{expelled->why, expelled->incarnation == 0});
  } else if (const auto* stop = std::get_if<core::StopRequested>(&input)) {
    ends_with(stop->run_exit_code);
  } else if (std::holds_alternative<core::Started>(input)) {
    const Role role = topology_.node_of(pid).role;
    if (role == Role::Coordinator || role == Role::Server) say(pid, cluster::Listening{});
  }
}

void Hosts::watch(Pid coordinator, const core::RunStats& stats, Duration every) {
  world_.plan(world_.now() + every, [this, coordinator, &stats, every] {
    if (!children_.is_alive(coordinator)) return;
    if (children_.answers(coordinator))
      say(coordinator, cluster::Stats{std::make_shared<const core::RunStats>(stats)});
    watch(coordinator, stats, every);
  });
}

// An agent does not care who has trained among thousands of workers on a timetable.
void Hosts::stepped(Pid coordinator, const core::RunStats& stats) {
  const auto has_trained = [](const core::WorkerStats& worker) { return worker.steps > 0; };
  const auto trained =
      children_.has_timetable() ? 0 : std::ranges::count_if(stats.workers, has_trained);
  const std::array<std::uint64_t, 8> reached = {static_cast<std::uint64_t>(stats.phase),
                                                stats.training,
                                                stats.model.saved.has_value(),
                                                stats.checkpoints.written,
                                                stats.workers.size(),
                                                stats.alerts.size(),
                                                stats.model.max_shards,
                                                static_cast<std::uint64_t>(trained)};
  if (std::exchange(child_of_.at(coordinator).milestones, reached) == reached) return;
  say(coordinator, cluster::Stats{std::make_shared<const core::RunStats>(stats)});
}

void Hosts::ended(Pid pid, int exit_code, const std::string& cause) {
  const auto child = child_of_.extract(pid);
  if (!child) return;
  Place& place = sites_[topology_.site_of(pid)];
  place.children.erase(child.mapped().id);
  const bool is_at_once = exit_code >= 0 && topology_.node_of(pid) == kCoordinator;
  place.posted = std::max(place.posted, world_.now() + (is_at_once ? Duration{} : kNotice));
  post(topology_.site_of(pid), place.posted,
       cluster::ChildEnded{child.mapped().id, std::max(exit_code, 0), std::max(-exit_code, 0),
                           cause});
}

void Hosts::signal(Site site, ExitCode exit_code, std::string why) {
  post(site, world_.now(), cluster::Signalled{exit_code, std::move(why)});
}

// Inputs that wait for a frozen host keep their order.
void Hosts::post(Site site, Time at, cluster::Input input) {
  world_.plan(std::max(at, sites_[site].frozen_until), [this, site, input = std::move(input)] {
    if (world_.now() < sites_[site].frozen_until) return post(site, world_.now(), input);
    step(site, input);
  });
}

void Hosts::step(Site site, const cluster::Input& input) {
  if (!runs(site)) return;
  Place& place = sites_[site];
  const Time now = world_.now();
  cluster::Outputs outputs = place.agent->step(now, input);
  children_.on_agent_step(site);
  if (map(site).ended && !end_) end_ = {*map(site).ended, site};
  for (cluster::Output& output : outputs) {
    std::visit([&](auto& what) { carry_out(site, what); }, output);
  }
  const Time next = std::max(place.agent->next_tick(), now);
  if (next >= place.ticks) return;  // An earlier tick does no harm.
  world_.plan(place.ticks = next, [this, site, next] {
    if (sites_[site].ticks != next) return;
    sites_[site].ticks = Time::max();
    post(site, next, cluster::Tick{});
  });
}

// ---- messages between agents ----

// A host without an address gets messages only on a link that it has opened. A cut may break that.
void Hosts::carry_out(Site site, cluster::SendTo& send) {
  const std::optional<Site> to = topology_.site_of_host(site, send.to);
  if (!to || !(topology_.is_reachable(*to) || sites_[*to].dialled.contains(site))) return;
  if (!topology_.is_open(site, *to)) {
    if (rng_.chance(1, 8)) sites_[site].dialled.erase(*to), sites_[*to].dialled.erase(site);
    return;
  }
  if (rng_.chance(1, 16)) {
    auto decoded = cluster::decode(cluster::encode(send.message));
    if (!decoded || *decoded != send.message) return children_.fail("an agent's message changes");
  }
  const NetworkOptions& options = scenario_.network;
  const auto happens = [&](Ratio ratio) {
    return world_.now() < scenario_.calm_from && rng_.chance(ratio.of, ratio.in);
  };
  const Ratio& faults = scenario_.agent_faults;
  for (int copies = happens(faults) ? 0 : happens(faults) ? 2 : 1; copies > 0; --copies) {
    const Duration max_delay = happens(faults) ? options_.election_timeout : options.jitter;
    const Duration takes =
        network_.latency(site, *to) + Duration{rng_.between(0, max_delay.count())};
    world_.plan(world_.now() + takes,
                [this, site, to = *to, message = send.message] { arrive(site, to, message); });
  }
}

void Hosts::arrive(Site from, Site to, cluster::Message message) {
  const std::optional<HostId> sender = topology_.id_of(to, from);
  if (!sender || !runs(to)) return;
  sites_[from].dialled.insert(to);
  post(to, world_.now(), cluster::Heard{*sender, std::move(message)});
}

void Hosts::carried(Site from, Site to) {
  Time& last = sites_[to].signalled[from];
  if (world_.now() - last < kTrafficEvery) return;
  last = world_.now();
  if (const auto sender = topology_.id_of(to, from)) post(to, last, cluster::Traffic{*sender});
}

// ---- the other outputs ----

void Hosts::carry_out(Site site, cluster::Route& route) {
  const cluster::ClusterMap& latest = sites_[site].agent->latest_map();
  std::string voters;
  for (const cluster::Host& host : latest.hosts)
    voters += host.votes ? cat(" ", host.offer.key) : "";
  if (sites_.size() > 1) {
    children_.note(site, cat("has map ", latest.stamp.version, " of term ", latest.stamp.term,
                             latest.stamp == map(site).stamp ? ", committed" : "", ":", voters));
  }
  topology_.route(site, std::move(route.map));
  if (sites_.size() > 1) network_.close_stale_links(site);
}

void Hosts::carry_out(Site site, const cluster::Spawn& spawn) {
  const std::optional<Pid> pid = children_.spawn(site, spawn);
  if (!pid) return;
  child_of_[*pid] = {spawn.child};
  sites_[site].children[spawn.child] = *pid;
}

void Hosts::carry_out(Site site, const cluster::Kill& kill) {
  const auto child = sites_[site].children.find(kill.child);
  if (child == sites_[site].children.end()) return;
  children_.on_agent_kill(child->second);
  children_.kill(child->second, "its agent has killed it");
}

void Hosts::carry_out(Site site, cluster::Tell& tell) {
  const auto child = sites_[site].children.find(tell.child);
  if (child == sites_[site].children.end()) return;
  std::visit([&](auto& command) { children_.deliver(child->second, std::move(command)); },
             tell.command);
}

void Hosts::carry_out(Site site, const cluster::Notify& notify) {
  children_.note(site, notify.text);
}

void Hosts::carry_out(Site, const cluster::Reply& reply) {
  const auto answer = asked_.extract(reply.id);
  if (!answer) return children_.fail("an agent answers a request twice");
  answer.mapped()(reply);
}

void Hosts::carry_out(Site site, const cluster::FetchCheckpoint& fetch) {
  const std::optional<Site> from = topology_.site_of_host(site, fetch.from);
  const HostId leader = map(site).leader;
  world_.plan(world_.now() + kFetch, [=, this] {
    if (!runs(site)) return;
    const bool answers = from && runs(*from) && world_.now() >= sites_[*from].frozen_until &&
                         topology_.is_open(site, *from) && topology_.is_open(*from, site);
    if (map(site).leader != leader) return;  // The live driver ends such a fetch.
    cluster::CheckpointFetched fetched{fetch, fail(Code::Unavailable, "it does not answer")};
    Disk& own = sites_[site].disk;
    const Disk other = answers ? sites_[*from].disk : Disk{};
    if (fetch.part == core::ModelPart::BestModel) {
      if (other.best_loss) {
        own.add_best_model(*other.best_loss);
        fetched.progress = core::SavedProgress{.best_loss = own.best_loss};
      }
    } else if (const auto found = other.newest(fetch.part)) {
      own.add(found);
      fetched.progress = found->saved_progress();
    }
    post(site, world_.now(), std::move(fetched));
  });
}

void Hosts::carry_out(Site site, const cluster::Exit& exit) {
  std::string why = exit.error ? exit.error->what : "";
  // A signal is not an error. A host that stops without a leader only says why it has no model.
  if (!exit.error && !end_ && is_stop_request(exit.exit_code)) why = exit.why_no_model;
  children_.note(site, cat("exits with ", to_int(exit.exit_code), " ", why));
  children_.on_agent_exit(site);
  sites_[site].is_gone = true;
  // A leader may lose its majority just as its coordinator completes the run. No map says so then.
  const bool has_final_model = exit.has_finished && exit.remote_model.empty();
  const bool has_ended_it =
      (exit.has_led && sites_[site].agent->latest_map().ended) || has_final_model;
  const bool decides = end_ ? end_->site == site : has_ended_it || !is_running();
  if (decides) end_ = {{exit.exit_code, why.empty() && end_ ? end_->how.why : why}, site};
  if (sites_[site].children.empty() && sites_.size() == 1) return;
  world_.plan(world_.now() + exit.grace, [this, site] {
    kill_children(site, "its agent has exited");
    topology_.route(site, nullptr);
  });
}

void Hosts::kill_children(Site site, const std::string& why) {
  for (const auto& [child, pid] : std::map(sites_[site].children)) children_.kill(pid, why);
}

}  // namespace paceline::sim
