#include "paceline/runtime/client/control.h"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <cstdlib>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/os/interfaces.h"
#include "paceline/os/machine.h"
#include "paceline/os/secret_file.h"
#include "paceline/protocol/messages.h"
#include "paceline/runtime/host/port.h"

namespace paceline::runtime {
namespace {

using monitoring::Json;

constexpr Duration kAnswer = std::chrono::seconds(8);
// A host holds a request for a while during an election, and a change of the map needs a majority.
constexpr Duration kDecision = std::chrono::seconds(30);

// Follows the redirects. `address` becomes that of the host that has answered.
Result<Json> ask_leader(std::string& address, const net::Credentials& credentials,
                        const Request& request, Duration timeout,
                        const std::stop_token& stop = {}) {
  constexpr int kMaxRedirects = 4;
  for (int redirects = 0; redirects <= kMaxRedirects; ++redirects) {
    auto answer = ask_host(address, credentials, request, timeout, stop);
    // The run is there, even if its leader has just died.
    if (!answer && answer.error().code == Code::NotFound && redirects > 0) {
      answer.error().code = Code::Unavailable;
    }
    if (!answer || !answer->contains("redirect")) return answer;
    address = monitoring::text(*answer, "redirect");
  }
  return fail(Code::Unavailable, "the run is choosing a new leader", "try again in a moment");
}

// Returns the time until the answer begins. A busy machine delays a request, so the fastest one of
// a few counts. A time below `trivial` is final, and so is one that no delay can explain.
Result<double> seconds_for(const net::JoinToken& run, const AskHello& hello, double trivial) {
  constexpr int kMaxTries = 3;
  double fastest = HUGE_VAL;
  for (int tries = 0; tries < kMaxTries; ++tries) {
    const auto timing = net::time_request(run, to_text(hello), {}, kDecision);
    if (!timing) return fail(timing.error());
    fastest = std::min(fastest, to_seconds(timing->first_byte));
    if (fastest < trivial || fastest > 1) break;
  }
  return fastest;
}

Result<double> download_rate(const net::JoinToken& run, double round_trip) {
  const bool is_long = round_trip >= core::kLongRoundTrip;
  const net::TimingLimits limits{
      .enough = from_seconds(0.3 + core::kSlowStartRoundTrips * round_trip),
      .pause = is_long ? from_seconds(round_trip / 4) : kDecision};
  const std::string question = to_text(AskHello{0, kMaxAnswerPadding / (is_long ? 1 : 2)});
  double rate = 0;
  for (int tries = 0; tries < (is_long ? 1 : 2); ++tries) {
    const auto timing = net::time_request(run, question, limits, kDecision);
    if (!timing) return fail(timing.error());
    rate = std::max(rate, timing->bytes_per_second);
  }
  if (rate > 0) return rate;
  return fail(Code::Unavailable, cat(run.address, " has sent too little to measure the link"));
}

// The upload is the slow direction at home. A request is too short to reach the bandwidth of a
// fast link. So this returns infinity, unless a request takes clearly longer than its slow start.
Result<double> upload_rate(const net::JoinToken& run, double round_trip) {
  constexpr double kFirstWindow = 14'000;  // bytes
  for (const std::size_t bytes : {16'000U, 64'000U, 250'000U}) {
    const auto size = static_cast<double>(bytes);
    const double slow_start = std::ceil(std::log2(size / kFirstWindow + 1)) * round_trip;
    const double slow = 1.5 * slow_start + (bytes < 250'000 ? 0.25 : 0.1);
    const auto seconds = seconds_for(run, {bytes, 0}, slow);
    if (!seconds) return fail(seconds.error());
    if (*seconds >= slow) return size / (*seconds - round_trip);
  }
  return HUGE_VAL;
}

// A host listens beyond the loopback only if the run does.
Result<std::shared_ptr<Port>> open_port(const net::JoinToken& run, const Application& application,
                                        const Json& hello) {
  const Duration link_timeout = from_seconds(
      std::clamp(monitoring::number(hello, "link_timeout").value_or(to_seconds(core::kLinkTimeout)),
                 0.1, 1e6));
  if (!application.listens) return Port::open({""}, link_timeout);
  if (!application.listen.empty()) return Port::open({application.listen}, link_timeout);
  const std::string there = ip_of(run.address);
  std::string here = os::any_host(there);
  if (monitoring::field(hello, "is_local") == true) here = os::is_ipv6(there) ? "::1" : "127.0.0.1";
  return Port::open({tcp_address(here, port_of(run.address)), tcp_address(here, 0), ""},
                    link_timeout);
}

// A run of another version or script refuses this host, and says better what is wrong.
Status check_run(const Json& hello, const Application& application) {
  const bool is_alike = monitoring::field(hello, "protocol") == protocol::kProtocolVersion &&
                        monitoring::text(hello, "script") == application.script_sha256;
  if (!is_alike || !application.check_config) return {};
  return application.check_config(monitoring::text(hello, "config"));
}

Result<std::string> offered_address(const Port& port, const Application& application) {
  if (port.address().empty()) return "";
  const std::uint16_t number = port_of(port.address());
  if (!application.advertise.empty()) return advertised_address(application.advertise, number);
  const std::string ip = ip_of(port.address());
  return ip == "0.0.0.0" || ip == "::" ? cat(":", number) : port.address();
}

}  // namespace

Result<Json> ask_host(const std::string& address, const net::Credentials& credentials,
                      const Request& request, Duration timeout, const std::stop_token& stop) {
  return net::request(address, credentials, to_text(request), timeout, stop)
      .and_then([](const std::string& answer) { return parse_answer(answer); });
}

// ---- with the token ----

// A follower sends the status that it knows with its redirect. That status serves if the leader
// cannot be reached from here.
Result<Json> ask_for_status(const net::JoinToken& run) {
  auto answer = ask_host(run.address, {run.token}, AskStatus{}, kAnswer);
  if (!answer || !answer->contains("redirect")) return answer;
  std::string leader = monitoring::text(*answer, "redirect");
  auto fresh = ask_leader(leader, {run.token}, AskStatus{}, std::chrono::seconds(2));
  const Json& known = monitoring::field(*answer, "status");
  return fresh || !known.is_object() ? fresh : Result<Json>(known);
}

Result<Json> ask_for_history(net::JoinToken run, Duration timeout, const std::stop_token& stop) {
  return ask_leader(run.address, {run.token}, AskHistory{}, timeout, stop);
}

Result<Json> ask_for_frames(net::JoinToken run, const Json& question, Duration timeout,
                            const std::stop_token& stop) {
  return ask_leader(run.address, {run.token}, AskFrames{question}, timeout, stop);
}

// Hosts that join together share the run's link, and each one then measures only its share. The
// coordinator corrects that from the run's own transfers.
Result<core::LinkStats> measure_link(const net::JoinToken& run) {
  const auto round_trip = seconds_for(run, {}, core::kLongRoundTrip / 10);
  if (!round_trip) return fail(round_trip.error());
  const auto upload = upload_rate(run, *round_trip);
  if (!upload) return fail(upload.error());
  const auto download = download_rate(run, *round_trip);
  if (!download) return fail(download.error());
  return core::LinkStats{*round_trip, std::min(*upload, *download)};
}

std::string machine_name() {
  constexpr std::size_t kLongest = 64;  // The map keeps no more.
  const char* const given = std::getenv(kNameVariable);
  return (given != nullptr && *given != '\0' ? given : os::host_name()).substr(0, kLongest);
}

Result<Admission> ask_to_join(const net::JoinToken& run, const Application& application) {
  const auto hello = ask_host(run.address, {run.token}, AskHello{}, kAnswer);
  if (!hello) return fail(hello.error());
  auto port =
      check_run(*hello, application).and_then([&] { return open_port(run, application, *hello); });
  // The run has not refused anything, and another try would fail in the same way.
  if (!port) return invalid(port.error().what, port.error().fix, port.error().where);
  const auto offered = offered_address(**port, application);
  if (!offered) return fail(offered.error());
  const core::LinkStats link = measure_link(run).value_or(core::LinkStats{});
  AskJoin join{
      .protocol = protocol::kProtocolVersion,
      .script_sha256 = application.script_sha256,
      .offer = {.name = machine_name(),
                .key = (*port)->identity().fingerprint(),
                .address = *offered,
                .workers = application.workers,
                .memory_bytes = os::free_memory(),
                .bytes_per_second = static_cast<std::uint64_t>(link.bytes_per_second),
                .is_secondary = application.is_secondary,
                .round_trip_microseconds = static_cast<std::uint32_t>(1e6 * link.round_trip)}};
  join.signature = (*port)->identity().sign(text_to_sign(join.offer, run.token));
  if (application.find_checkpoints) {
    const OwnCheckpoints own = application.find_checkpoints(monitoring::text(*hello, "run"),
                                                            monitoring::text(*hello, "config"));
    join.offer.checkpoint = own.of_this_run;
    join.checkpoint = own.of_earlier_runs;
  }
  std::string leader = run.address;
  auto welcome = ask_leader(leader, {run.token}, join, kDecision).and_then(parse_welcome);
  if (!welcome) return fail(welcome.error());
  const cluster::Host* const self = welcome->map.find_key(join.offer.key);
  if (self == nullptr || self->offer.workers != application.workers)
    return invalid("the run's map does not have this machine with its workers");
  Admission admission{.run = welcome->run,
                      .config = welcome->config,
                      .address = run.address,
                      .link = link,
                      .job_id = welcome->job_id,
                      .secret = welcome->secret,
                      .map = welcome->map,
                      .self = self->id,
                      .script_sha256 = application.script_sha256,
                      .port = std::move(*port)};
  for (const cluster::Host& host : admission.map.hosts) {
    if (monitoring::field(*hello, "host") == host.id) admission.addresses[host.id] = run.address;
  }
  if (leader != run.address) admission.addresses[admission.map.leader] = leader;
  if (!welcome->unreachable.empty()) {
    admission.notice =
        cat("the run cannot reach this machine ", welcome->unreachable,
            ". So this machine only computes: it cannot lead or hold shards. To change "
            "that, open the port, or name another address with --advertise");
  }
  return admission;
}

// ---- with the owner's key ----

Result<std::string> ask_as_owner(Owner owner, const Request& request) {
  return ask_leader(owner.address, {.identity = owner.key}, request, kDecision)
      .map([](const Json& answer) { return monitoring::text(answer, "token"); });
}

cluster::StopRun stop_request() { return {cat("the owner asked from ", machine_name())}; }

// ---- files ----

Status write_join_token(const store::RunFolder& folder, const net::JoinToken& key,
                        const std::string& outside) {
  const std::string others = outside.empty() ? "" : cat("\n", os::host_name(), " ", outside);
  if (os::write_secret(folder.join_token(), cat(net::to_string(key), others, "\n"))) return {};
  return fail(Code::Refused, cat("cannot write ", folder.join_token().string(),
                                 ", so `paceline status` and `paceline stop` "
                                 "do not find this run"));
}

Result<net::JoinToken> read_join_token(const store::RunFolder& folder) {
  const auto text = store::read_file(folder.join_token());
  if (!text) {
    return fail(Code::NotFound, cat("the run ", folder.name(), " is not running"),
                "`paceline runs` lists all of them");
  }
  const auto lines = split(trim(*text), '\n');
  auto key = net::parse_join_token(lines.front());
  if (!key || lines.size() == 1) return key;
  const auto others = split(lines[1], ' ');
  if (others.size() == 2 && others[0] != os::host_name()) key->address = others[1];
  return key;
}

Result<net::Identity> read_owner_key(const std::filesystem::path& file) {
  const auto text = store::read_file(file);  // A mounted secret is a link, and may belong to root.
  if (!text) return fail(text.error());
  auto key = net::Identity::parse(trim(*text));
  if (key) return key;
  return invalid("this is not an owner's key",
                 "copy owner.key from the run's folder on the machine that has started the run",
                 file.string());
}

}  // namespace paceline::runtime
