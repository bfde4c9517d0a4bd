#include "paceline/monitoring/server/monitor.h"

#include <algorithm>
#include <filesystem>
#include <utility>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/dashboard/dashboard.h"
#include "paceline/monitoring/report/figures.h"
#include "paceline/monitoring/report/prometheus.h"
#include "paceline/monitoring/report/run_state.h"
#include "paceline/os/interfaces.h"
#include "paceline/os/machine.h"
#include "paceline/os/secret_file.h"
#include "paceline/runtime/client/control.h"
#include "paceline/runtime/host/request_handler.h"

namespace paceline::monitoring {

namespace {

// Time for which a dashboard counts as open, and end() waits for it. A dashboard asks once a
// second.
constexpr auto kPageTimeout = std::chrono::seconds(3);
constexpr auto kPageInterval = std::chrono::milliseconds(1200);

Result<std::string> ask_run(const store::RunFolder& folder, const runtime::Request& request) {
  const auto run = runtime::read_join_token(folder);
  if (!run) return fail(run.error());
  const auto key = runtime::read_owner_key(runtime::owner_key_file(folder));
  if (!key) return fail(key.error());
  return runtime::ask_as_owner({run->address, *key}, request);
}

}  // namespace

Result<std::string> Monitor::serve(DashboardOptions options) {
  const auto token = options.token.empty() ? runtime::draw_token() : options.token;
  if (!token) return fail(token.error());
  const auto action_token = runtime::draw_token();
  if (!action_token) return action_token;
  net::Address address = options.address;
  const bool is_everywhere = address.host == "0.0.0.0" || address.host == "::";
  rules_ = {*token, std::move(options.hosts), is_everywhere, *action_token};
  rules_.hosts.push_back(is_everywhere ? os::host_name() : address.host);
  auto server = HttpServer::open(address, [this](const Request& asked) { return answer(asked); });
  if (!server) return fail(server.error());
  server_ = std::move(*server);
  address.port = server_->port();
  if (is_everywhere) {
    std::vector<std::string> hosts = os::own_hosts();
    if (address.host != "::") std::erase_if(hosts, os::is_ipv6);
    address.host = hosts.empty() ? "localhost" : hosts.front();
  }
  return cat("http://", net::to_string(address), "/?token=", *token);
}

void Monitor::open_folder(const store::RunFolder& folder, const std::string& config,
                          Machine machine) {
  archive_.reset();
  {
    const MutexLock lock(mutex_);
    about_ = {.config_toml = config, .name = folder.name()};
    owned_ = machine == Machine::First ? std::optional(folder) : std::nullopt;
    cached_.clear();
  }
  if (server_) (void)os::write_secret(folder.action_token(), rules_.action_token);
  archive_ = std::make_unique<Archive>(folder, [this] { return json_line(saved()); });
}

void Monitor::close_folder() {
  archive_.reset();
  const MutexLock lock(mutex_);
  owned_.reset();
}

void Monitor::read_folder(const store::RunFolder& folder) {
  ReportRun run = read_run(folder);
  run.history = nullptr;
  restore(parse_json_or_null(store::read_file(folder.history()).value_or(""), kLocalJson));
  std::error_code error;
  const auto written = std::filesystem::last_write_time(folder.history(), error);
  const MutexLock lock(mutex_);
  // The run may have been killed long ago, so the history counts as old as its file.
  if (!error) silent_since_ = Steady::now() - (std::chrono::file_clock::now() - written);
  about_ = std::move(run);
  cached_.clear();
}

void Monitor::resume(const store::RunFolder& earlier) {
  const ReportRun run = read_run(earlier);
  auto history = History::from_json(run.history);
  if (!history) return;
  history->resume(number(figures_json(run), "seconds").value_or(0));
  const MutexLock lock(mutex_);
  history_ = std::move(*history);
  cached_.clear();
}

ReportRun Monitor::set_summary(const Json& summary) {
  const MutexLock lock(mutex_);
  ReportRun shown = about_;
  shown.summary = summary;
  shown.history = history_.to_json();
  if (const Json figures = figures_json(shown); field(figures, "lacks_earlier") != true)
    shown.summary["total_seconds"] = field(figures, "seconds");
  about_.summary = shown.summary;
  cached_.clear();
  return shown;
}

void Monitor::end(const std::string& problem) {
  const auto now = Steady::now();
  const MutexLock lock(mutex_);
  has_ended_ = true;
  if (!problem.empty()) problems_.push_back(problem);
  if (!asked_at_ || now - *asked_at_ > kPageTimeout) return;
  // After the first dashboard has asked, others may still follow.
  const auto until = [&]() PACELINE_REQUIRES(mutex_) {
    return *asked_at_ < now ? now + kPageTimeout : now + kPageInterval;
  };
  while (Steady::now() < until()) asked_.wait_until(mutex_, until());
}

void Monitor::add(const Frame& frame) {
  const MutexLock lock(mutex_);
  history_.add(frame);
  newest_ = {frame.began, frame.seconds};
  const double age = number(frame.status, "age_seconds").value_or(0);
  silent_since_ = Steady::now() - from_seconds(std::clamp(age, 0.0, kMaxSeconds / 10));
  cached_.clear();
}

void Monitor::restore(const Json& saved) {
  auto history = History::from_json(saved);
  if (!history) return;
  const Json& newest = field(saved, "newest_frame");
  const MutexLock lock(mutex_);
  history_ = std::move(*history);
  newest_ = {number(newest, "began").value_or(0), number(newest, "seconds").value_or(0)};
  silent_since_ = Steady::now();
  if (about_.config_toml.empty()) about_.config_toml = text(saved, "config");
  cached_.clear();
}

Frame Monitor::newest() {
  const MutexLock lock(mutex_);
  return {newest_.began, newest_.seconds, history_.status()};
}

void Monitor::expect_silence(Duration time) {
  const MutexLock lock(mutex_);
  silent_since_ = Steady::now() + time;
}

Response Monitor::answer(const Request& request) {
  const std::string_view path = path_of(request);
  if (path == "/healthz") return {.body = "ok\n"};
  if (auto refusal = refusal_of(request, rules_)) return *std::move(refusal);
  const bool is_action = path == "/save" || path == "/stop";
  if (is_action ? request.method != "POST" : request.method != "GET" && request.method != "HEAD")
    return {405, is_action ? "This needs POST.\n" : "This needs GET.\n"};
  if (is_action) return act(path, request);
  if (path == "/") return {.body = live_html(), .type = "text/html; charset=utf-8"};
  if (path == "/data" || path == "/metrics") is_watched_ = true;
  if (path == "/data") return {.body = data(request), .type = "application/json"};
  if (path != "/metrics") return {404, "There is no such page.\n"};
  const MutexLock lock(mutex_);
  return {.body = prometheus_text(history_.status(), stale_seconds()),
          .type = std::string(kPrometheusContentType)};
}

Response Monitor::act(std::string_view action, const Request& request) {
  std::optional<store::RunFolder> folder;
  {
    const MutexLock lock(mutex_);
    folder = owned_;
  }
  if (!folder || !may_act(request, rules_))
    return {403, "This needs the action-token of a live run's folder, on its first machine.\n"};
  const auto done = action == "/save" ? ask_run(*folder, core::SaveNow{})
                                      : ask_run(*folder, runtime::stop_request());
  if (!done) return {503, to_string(done.error()) + "\n"};
  return {.body = action == "/save" ? "The run writes a checkpoint.\n"
                                    : "The run saves its model, and ends.\n"};
}

std::string Monitor::data(const Request& request) {
  const auto since = parse_double(parameter_of(request, "since").value_or(""));
  const MutexLock lock(mutex_);
  asked_at_ = Steady::now();
  asked_.notify_all();
  if (cached_.empty() || cached_since_ != since) cached_ = json_line(run(since));
  cached_since_ = since;
  const auto stale = stale_seconds();
  const Json state = state_json(history_.status(), about_.summary, stale);
  // Only these two change between two frames, so they go in front of the cached fields.
  return cat(R"({"live":)", !has_ended_, R"(,"actions":)",
             owned_ && may_act(request, rules_) ? R"(["save","stop"])" : "[]", R"(,"problems":)",
             json_line(problems_), R"(,"runs":[{"stale_seconds":)",
             stale ? fixed(*stale, 1) : "null", R"(,"state":)", json_line(state), ",",
             std::string_view(cached_).substr(1), "]}");
}

Json Monitor::saved() {
  const MutexLock lock(mutex_);
  Json json = run({});
  json["newest_frame"] = {{"began", newest_.began}, {"seconds", newest_.seconds}};
  return json;
}

Json Monitor::run(std::optional<double> since) const {
  ReportRun shown = about_;
  shown.history = history_.to_json(since);
  if (shown.name.empty()) shown.name = text(history_.status(), "run");
  Json json;
  if (shown.summary.is_object()) {
    json = std::move(page_data({&shown, 1})["runs"][0]);
  } else {  // A live run needs no copy of its history.
    Json figures = figures_json(shown);
    json = std::move(shown.history);
    json["name"] = shown.name;
    json["label"] = shown.name;
    json["config"] = or_null(shown.config_toml);
    json["figures"] = std::move(figures);
    json["losses"] = Json::array();
    json["summary"] = nullptr;
    json["table"] = Json::array();
  }
  json.erase("stale_seconds");
  json.erase("state");
  return json;
}

std::optional<double> Monitor::stale_seconds() const {
  if (has_ended_) return std::nullopt;
  return silent_since_ ? std::max(0.0, to_seconds(Steady::now() - *silent_since_)) : 0;
}

}  // namespace paceline::monitoring
