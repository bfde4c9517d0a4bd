#include "paceline/runtime/host/request_handler.h"

#include <algorithm>
#include <chrono>
#include <system_error>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/cluster/agent.h"
#include "paceline/monitoring/report/observer/observer.h"
#include "paceline/net/address.h"
#include "paceline/os/machine.h"
#include "paceline/protocol/messages.h"
#include "paceline/runtime/child/run_process.h"
#include "paceline/store/checkpoint.h"

namespace paceline::runtime {
namespace {

using monitoring::Json;

constexpr int kMaxWaiting = 256;
constexpr std::size_t kMaxProbes = 64;
constexpr std::size_t kMaxLongPolls = 32;
// Frames for which a long poll may stay open. Each new poll costs three round trips.
constexpr int kMaxHeldFrames = 4;
constexpr Duration kProbeTimeout = std::chrono::seconds(3);

void reply(const Question& question, const Json& answer) {
  question.answer(monitoring::json_line(answer));
}

void say_busy(const Question& question) {
  reply(question, refusal({Code::Unavailable, "the run is busy", "try again in a moment"}));
}

}  // namespace

Result<std::string> draw_token() {
  constexpr std::size_t kDigits = 32;
  protocol::Secret random{};
  return os::draw_random(random).map(
      [&] { return protocol::secret_hex(random).substr(0, kDigits); });
}

RequestHandler::RequestHandler(Options options, View view)
    : options_(std::move(options)), view_(std::move(view)), frames_(draw_process_id()) {
  // A request may come before the first frame.
  monitoring::Observer idle({.config = options_.config, .run = options_.welcome.run});
  status_ = idle.frame({}, {}, view_.names().of_workers).status;
  write_status();
}

// A probe posts its reply to the thread, so the probes must end while the thread exists.
RequestHandler::~RequestHandler() {
  constexpr Duration kReplyTimeout = std::chrono::seconds(2);
  thread_.submit([this] { probes_.clear(); });
  thread_.flush(kProbeTimeout + kReplyTimeout);
  thread_.flush(kReplyTimeout);  // The last replies still leave.
}

void RequestHandler::take(Question question) {
  if (waiting_ >= kMaxWaiting) return say_busy(question);
  ++waiting_;
  thread_.submit([this, question = std::move(question)] {
    answer(question);
    --waiting_;
  });
}

void RequestHandler::see(View view) {
  thread_.submit([this, view = std::move(view)] {
    view_ = view;
    if (!view_.outage) turned_away_.clear();
    write_status();
    answer_long_polls();
  });
}

void RequestHandler::see(monitoring::Frame frame) {
  thread_.submit([this, frame = std::move(frame)]() mutable {
    status_ = frame.status;
    frame.status = view_.complete(status_);  // A watcher learns whom to ask if this host is lost.
    if (view_.map->leader == view_.self) frames_.add(frame);
    write_status();
    if (!lacks_batching(status_) || ++held_frames_ >= kMaxHeldFrames) answer_long_polls();
  });
}

void RequestHandler::see(std::shared_ptr<const core::RunStats> stats) {
  thread_.submit([this, stats = std::move(stats)] { stats_ = stats; });
}

void RequestHandler::write_status() const {
  if (!options_.config.is_script()) return;
  (void)store::write_file(options_.status, monitoring::json_line(view_.complete(status_)));
}

void RequestHandler::answer(const Question& question) {
  const cluster::Host* const host = view_.map->find(question.caller.host);
  if (question.caller.kind == net::Caller::Kind::Host &&
      (host == nullptr || host->presence == cluster::Presence::Expelled)) {
    return reply(question, refusal({Code::Refused, "this machine is not part of the run"}));
  }
  auto request = parse_request(question.text);
  if (!request) return reply(question, refusal(request.error()));
  std::visit([&](auto& each) { answer(question, std::move(each)); }, *request);
}

// ---- what everybody may ask ----

void RequestHandler::answer(const Question& question, const AskHello& hello) {
  question.answer(monitoring::json_line({{"host", view_.self},
                                         {"is_local", options_.is_local},
                                         {"link_timeout", options_.config.cluster.lost_after},
                                         {"protocol", protocol::kProtocolVersion},
                                         {"script", options_.script_sha256},
                                         {"run", options_.welcome.run},
                                         {"config", options_.welcome.config}})
                      .append(hello.answer_padding, ' '));
}

void RequestHandler::answer(const Question& question, const AskStatus&) {
  Json status = view_.complete(status_);
  if (!view_.leader || view_.leads() || view_.map->ended) return reply(question, status);
  Json answer = redirect(*view_.leader, question.caller);
  answer["status"] = std::move(status);
  reply(question, answer);
}

// This host's monitor has written the file as JSON.
void RequestHandler::answer(const Question& question, const AskHistory&) {
  if (!sends_elsewhere(question))
    question.answer(store::read_file(options_.history).value_or("{}"));
}

void RequestHandler::answer(const Question& question, const AskFrames& frames) {
  if (sends_elsewhere(question)) return;
  if (frames.awaits_batching && lacks_batching(status_) && long_polls_.size() < kMaxLongPolls) {
    long_polls_.emplace_back(question, AskFrames{frames.question, frames.with_stats});
    return;
  }
  const auto now = std::chrono::steady_clock::now();
  if (question.caller.kind != net::Caller::Kind::Host) watched_at_ = now;
  Json answer = frames_.answer(frames.question, now);
  if (frames.with_stats && stats_ && question.caller.kind == net::Caller::Kind::Host) {
    answer["stats"] = stats_to_line(*stats_);
  }
  reply(question, answer);
}

void RequestHandler::answer_long_polls() {
  held_frames_ = 0;
  for (const auto& [question, frames] : std::exchange(long_polls_, {})) answer(question, frames);
}

// Answers the question and returns true, unless this host leads or has led the run to its end.
bool RequestHandler::sends_elsewhere(const Question& question) {
  if (view_.outage && !view_.map->ended) {
    reply(question, refusal(cluster::refusal_during(*view_.outage)));
    return true;
  }
  const std::optional<HostId> leader = view_.map->ended ? view_.map->leader : view_.leader;
  if (leader == view_.self) return false;
  reply(question, leader ? redirect(*leader, question.caller)
                         : refusal({Code::Unavailable, "the run has no leader now",
                                    "try again in a moment"}));
  return true;
}

// The end of a tunnel serves only callers on this machine.
Json RequestHandler::redirect(HostId leader, const net::Caller& caller) const {
  const cluster::Host* const host = view_.map->find(leader);
  std::string address = view_.address_of(leader);
  if (host != nullptr && is_loopback(ip_of(address)) && !is_loopback(caller.address)) {
    address = host->offer.address;
  }
  if (address.empty()) return refusal({Code::Unavailable, "the run's leader has no address"});
  return {{"redirect", address}};
}

// ---- what a host that may lead may ask ----

void RequestHandler::answer(const Question& question, const AskCheckpoint& piece) {
  const bool is_trusted = question.caller.kind == net::Caller::Kind::Host &&
                          view_.map->find(question.caller.host)->is_trusted;
  if (!is_trusted)
    return reply(question, refusal({Code::Refused, "only a trusted machine gets a checkpoint"}));
  question.answer(checkpoints_.answer(question.caller.host, piece));
}

// ---- joining ----

Status RequestHandler::check(const AskJoin& join, const net::Caller& caller) const {
  const store::RunSpec& config = options_.config;
  if (join.protocol != protocol::kProtocolVersion) {
    return invalid(cat("it has another version of Paceline (protocol ", join.protocol,
                       ", the run's is ", protocol::kProtocolVersion, ")"),
                   "install the same version on both");
  }
  if (net::signer_of(join.signature, text_to_sign(join.offer, caller.token)) != join.offer.key)
    return invalid("it has not proven its key");
  if (join.script_sha256 != options_.script_sha256) {
    if (!config.is_script())
      return invalid("the run trains no script",
                     "join without one, or put -- before a worker program");
    return invalid(cat("its script is not the run's ", config.model.name),
                   "copy the script from the machine on which the run was started");
  }
  if (join.offer.workers == 0 || join.offer.workers > cluster::kMaxWorkersOfHost) {
    return invalid(cat("it brings ", join.offer.workers, " workers"),
                   cat("bring 1 to ", cluster::kMaxWorkersOfHost));
  }
  return {};
}

// The run goes on, because only its owner may stop it, and may have chosen the older checkpoint.
void RequestHandler::warn_of_newer_checkpoint(const AskJoin& join) const {
  if (options_.config.run.resume.empty()) return;
  const store::RunFolder own{options_.history.parent_path()};
  if (join.checkpoint.progress <= store::newest_progress(own.checkpoints()).value_or(0)) return;
  options_.on_notice(
      cat("warning: ", join.offer.name, " has a newer checkpoint than this run, in ",
          join.checkpoint.folder,
          ". To use it, stop this run, and give that folder to --resume, there or as a copy here"));
}

// A caller on the loopback is on this machine, so others reach it where they reach this host. If it
// has come through a tunnel instead, the probe fails.
//
// A caller from the internet must not make this host dial into its private network, and a name may
// lead there. An untrusted caller on the loopback may be from the internet too.
std::string RequestHandler::address_to_try(const std::string& offered,
                                           const net::Caller& caller) const {
  const bool is_trusted = options_.config.cluster.trust == store::Trust::All;
  if (offered.empty() || (is_loopback(caller.address) && !is_trusted)) return {};
  if (!offered.starts_with(':')) {
    const bool may_dial = net::scope_of(caller.address) == net::Scope::Private ||
                          net::scope_of(ip_of(offered)) == net::Scope::Public;
    return may_dial ? offered : tcp_address(caller.address, port_of(offered));
  }
  const std::string here = ip_of(view_.address_of(view_.self));
  return tcp_address(is_loopback(caller.address) && !here.empty() ? here : caller.address,
                     port_of(cat("caller", offered)));
}

void RequestHandler::answer(const Question& question, AskJoin join) {
  if (const Status fits = check(join, question.caller); !fits) {
    options_.on_notice(
        cat(join.offer.name, " (", question.caller.address, ") may not join: ", fits.error().what));
    return reply(question, refusal({Code::InvalidArgument,
                                    cat("the run does not take this machine: ", fits.error().what),
                                    fits.error().fix}));
  }
  const std::string& address = question.caller.address;
  if (view_.outage && turned_away_.size() < kMaxProbes && turned_away_.insert(address).second) {
    options_.on_notice(cat(join.offer.name, " (", address,
                           ") cannot join a run without a majority. If it has restarted, the run "
                           "has lost its vote"));
  }
  if (sends_elsewhere(question)) return;
  std::erase_if(probes_, [](const auto& probe) {
    return probe.wait_for(Duration{}) == std::future_status::ready;
  });
  if (probes_.size() >= kMaxProbes) return say_busy(question);
  warn_of_newer_checkpoint(join);
  join.offer.address = address_to_try(join.offer.address, question.caller);
  const auto admit = [this, question, offer = std::move(join.offer)]() mutable {
    Welcome welcome = options_.welcome;
    if (!offer.address.empty() && !net::probe(offer.address, offer.key, kProbeTimeout)) {
      welcome.unreachable = cat("at ", std::exchange(offer.address, {}));
    }
    const cluster::Admit request{offer, question.caller.token};
    pass_on(question, request, [welcome](const cluster::Reply& reply) mutable {
      if (reply.map) welcome.map = *reply.map;
      return to_json(welcome);
    });
  };
  try {
    probes_.push_back(std::async(std::launch::async, admit));
  } catch (const std::system_error&) {
    say_busy(question);
  }
}

// ---- what the agent decides ----

void RequestHandler::answer(const Question& question, cluster::Request request) {
  if (question.caller.kind != net::Caller::Kind::Owner) {
    return reply(
        question,
        refusal({Code::Refused, "only the run's owner may do this",
                 "use owner.key from the run's folder on the machine that has started the run"}));
  }
  pass_on(question, std::move(request), [](const cluster::Reply& done) {
    return Json{{"token", done.map ? done.map->token : ""}};
  });
}

// The probes call this too, so it reads no member that changes.
void RequestHandler::pass_on(const Question& question, cluster::Request request,
                             std::function<Json(const cluster::Reply&)> on_success) {
  const auto on_handler = [this, question, on_success](const cluster::Reply& said) {
    if (said.error) return reply(question, refusal(*said.error));
    if (said.redirect.empty()) return reply(question, on_success(said));
    const auto& hosts = view_.map->hosts;
    const auto leader = std::find_if(hosts.rbegin(), hosts.rend(), [&](const cluster::Host& host) {
      return host.offer.address == said.redirect;
    });
    reply(question, leader == hosts.rend() ? Json{{"redirect", said.redirect}}
                                           : redirect(leader->id, question.caller));
  };
  options_.ask_agent(std::move(request), [this, on_handler](const cluster::Reply& said) {
    thread_.submit([on_handler, said] { on_handler(said); });
  });
}

}  // namespace paceline::runtime
