#include "paceline/runtime/host/host.h"

#include <algorithm>
#include <map>
#include <memory>
#include <set>
#include <system_error>
#include <thread>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/cluster/agent.h"
#include "paceline/cluster/best_model_search.h"
#include "paceline/cluster/hosts.h"
#include "paceline/os/events.h"
#include "paceline/os/machine.h"
#include "paceline/os/output.h"
#include "paceline/os/self.h"
#include "paceline/runtime/child/run_process.h"
#include "paceline/runtime/coordinator/frame_outbox.h"
#include "paceline/runtime/host/checkpoint_fetch.h"
#include "paceline/runtime/host/children.h"
#include "paceline/runtime/host/commands.h"
#include "paceline/runtime/host/fetcher.h"
#include "paceline/runtime/host/host_files.h"
#include "paceline/runtime/host/host_status.h"
#include "paceline/runtime/host/membership.h"
#include "paceline/runtime/host/refusals.h"
#include "paceline/runtime/host/request_handler.h"
#include "paceline/runtime/host/script_failures.h"
#include "paceline/store/checkpoint.h"

namespace paceline::runtime {
namespace {

constexpr Duration kLookAround = std::chrono::milliseconds(200);
constexpr Duration kMinSleep = std::chrono::milliseconds(1);      // Less is noise of the clocks.
constexpr Duration kSameSignal = std::chrono::milliseconds(500);  // One Ctrl+C may arrive twice.

cluster::Signalled input_of(os::StopSignal signal) {
  if (signal == os::StopSignal::Interrupt) return {ExitCode::Interrupted, "Ctrl+C"};
  if (signal == os::StopSignal::Terminate) return {ExitCode::Terminated, "SIGTERM"};
  if (signal == os::StopSignal::Warning) return {ExitCode::Terminated, "SIGUSR1"};
  return {ExitCode::Terminated, "the terminal is gone (SIGHUP)"};
}

cluster::Options options_of_agent(const HostOptions& host, const net::Identity& identity) {
  cluster::Options options = store::agent_options(host.config);
  options.is_scheduled = host.is_scheduled;
  options.seed = draw_process_id();  // Hosts must not call their elections at the same time.
  options.secret = sha256_hex(identity.secret());
  return options;
}

// A Host feeds an Agent, and carries out its outputs. It decides nothing about the run.
//
// Invariant: its thread waits only in Children::wait(), because the agent's heartbeats and the
// coordinator's lease depend on it. RequestHandler, Fetcher, HostFiles and CheckpointFetch do the
// slow work on their threads.
class Host {
 public:
  Host(const HostOptions& options, Membership membership, os::Signals& signals);
  HostResult run();

 private:
  Time now() const { return options_.now(); }
  std::int64_t epoch() const { return Duration(options_.began.time_since_epoch()).count(); }
  // The coordinator may wake before the agent, so it gets a lease on a clock that never sleeps.
  Time with_sleep(Time lease) const {
    return lease == Time::max() || lease == Time::min() ? lease : lease + slept_;
  }
  Port& port() const { return *membership_.admission.port; }
  void notice(const std::string& text, core::Topic topic = {}) {
    script_failures_.note_shown(text);
    if (options_.on_notice) options_.on_notice(text, topic);
  }
  void notice(const Notice& told) {
    notice(cat(told.is_warning ? "warning: " : "", view_.with_machine(told.text, told.topic)),
           told.topic);
  }
  void detail(NodeId node, const std::string& text) const {
    if (options_.on_detail)
      options_.on_detail(cat(to_string(node.role), " ", node.index, " ", text));
  }
  CheckpointPlaces checkpoint_places() const {
    return {{store::absolute_path(options_.folder.path), files_.folder().link}, port().sockets()};
  }
  RequestHandler::Options handler_options();

  Status announce();
  void turn();
  void feed(const cluster::Input& input);
  void read_inbox();
  void take(Children::News news);
  void follow_the_map();
  Status write_access();
  void keep_house();

  void carry_out(const cluster::SendTo& send);
  void carry_out(const cluster::Route& route);
  void carry_out(const cluster::Spawn& spawn);
  void carry_out(const cluster::Kill& kill) { children_.kill(kill.child); }
  void carry_out(const cluster::Tell& tell);
  void carry_out(const cluster::Notify& notify) {
    // If a refusal stops the run before its first step, its reason is the only news.
    const cluster::ClusterMap& map = agent_.map();
    if (map.stopping && map.stage == cluster::Stage::New && refusals_.holds_reason_of_main())
      return;
    if (refusals_.are_quoted_in(notify.text)) return;
    const bool is_loss = notify.topic.kind == core::Topic::Kind::Lost;
    notice(cat(is_loss ? "warning: " : "", notify.text), notify.topic);
  }
  void carry_out(const cluster::Reply& reply);
  void carry_out(const cluster::FetchCheckpoint& fetch) {
    checkpoint_fetch_.start(fetch, agent_.latest_map().find(fetch.from),
                            view_.address_of(fetch.from));
  }
  void carry_out(const cluster::Exit& exit) { exit_ = exit; }

  void show_exit();
  void await_watchers(std::chrono::steady_clock::time_point ended);
  void end_children();
  void report_kills();
  void collect_late_failures();
  HostResult result();

  const HostOptions& options_;
  const Membership membership_;
  os::Signals& signals_;
  const Programs programs_;
  HostFiles files_;
  Children children_;
  cluster::Agent agent_;
  View view_;  // With the committed map.
  Refusals refusals_;
  ScriptFailures script_failures_;
  std::map<std::uint64_t, RequestHandler::OnReply> asked_;
  std::uint64_t requests_ = 0;
  Duration slept_ = os::time_slept();  // As far as the agent knows.
  Time looked_around_{};
  Time signalled_ = -kSameSignal;
  std::optional<cluster::Exit> exit_;
  RequestHandler handler_;
  HostStatus status_{options_, agent_, view_, handler_};
  Fetcher fetcher_;
  CheckpointFetch checkpoint_fetch_{options_, port(), checkpoint_places()};
};

Host::Host(const HostOptions& options, Membership membership, os::Signals& signals)
    : options_(options),
      membership_(std::move(membership)),
      signals_(signals),
      programs_{options.paceline,
                membership_.size,
                cat(port().sockets(), "/status.json"),
                membership_.owner.has_value(),
                membership_.is_resumed,
                options.resumes_on_restart,
                advertised_host(membership_.admission.map, membership_.admission.self),
                membership_.is_open},
      files_(options.folder),
      children_({store::absolute_path(options.folder.path), files_.folder().link}),
      agent_(options_of_agent(options, port().identity()), membership_.admission.self,
             membership_.admission.map, now()),
      view_{membership_.admission.self,
            std::make_shared<const cluster::ClusterMap>(membership_.admission.map),
            membership_.admission.map.leader, membership_.admission.addresses},
      handler_(handler_options(), view_),
      fetcher_(port().identity(),
               {.history = options.admission.has_value(), .batching = options.config.is_script()},
               [this](Fetcher::News news) {
                 port().inbox().post(
                     [this, news = std::move(news)]() mutable { status_.take(std::move(news)); });
               }) {}

RequestHandler::Options Host::handler_options() {
  const Admission& admission = membership_.admission;
  const auto ask = [this](cluster::Request request, RequestHandler::OnReply on_reply) {
    port().inbox().post([this, request = std::move(request), on_reply = std::move(on_reply)] {
      if (exit_)
        return on_reply({.error = Error{Code::Refused, "this machine's part in the run is over"}});
      asked_[++requests_] = on_reply;
      feed(cluster::Asked{requests_, request});
    });
  };
  return {.welcome = {admission.run, admission.config, admission.job_id, admission.secret, {}},
          .config = options_.config,
          .script_sha256 = admission.script_sha256,
          .is_local = is_loopback(ip_of(port().address())),
          .history = files_.folder().through_link().history(),
          .checkpoints = checkpoint_places(),
          .status = programs_.status_file,
          .ask_agent = ask,
          .on_notice = [this](const std::string& text) { port().inbox().post(Notice{text}); }};
}

HostResult Host::run() {
  port().gateway().set_routes(view_.routes());
  if (membership_.owner) {
    if (const Status written = files_.write_owner_key(*membership_.owner); !written)
      notice(to_string(written.error()));
  }
  if (const Status written = write_access(); !written) notice(to_string(written.error()));
  if (const Status told = membership_.owner ? announce() : Status{}; !told) {
    exit_ = {.exit_code = exit_code_of(told.error()),
             .error = told.error(),
             .why_no_model = "training had not begun"};
  }
  files_.write_soon("map.json", view_.map_json().dump(1) + "\n");
  fetcher_.see(view_, status_.frame());
  feed(cluster::Tick{});
  while (!exit_) turn();
  files_.write_map(view_, now(), /*is_last=*/true);
  const auto ended = std::chrono::steady_clock::now();
  show_exit();
  end_children();
  collect_late_failures();
  await_watchers(ended);
  return result();
}

// ---- inputs ----

// The agent hears all that has come before it looks at the time.
void Host::turn() {
  const Time at = now();
  children_.wait({signals_.fd(), port().inbox().fd()},
                 std::clamp(agent_.next_tick(), at, at + kLookAround) - at);
  for (const os::StopSignal signal : signals_.take()) {
    signalled_ = now();
    feed(input_of(signal));
  }
  read_inbox();
  std::vector<Children::News> news = children_.collect();
  for (Children::News& each : news) take(std::move(each));
  if (now() >= agent_.next_tick()) feed(cluster::Tick{});
  if (!news.empty() || now() - looked_around_ >= kLookAround) keep_house();
}

void Host::feed(const cluster::Input& input) {
  if (exit_) return;
  if (const Duration slept = os::time_slept() - slept_; slept > kMinSleep) {
    slept_ += slept;
    agent_.slept(now(), slept);
  }
  const cluster::Outputs outputs = agent_.step(now(), input);
  follow_the_map();  // The files are up to date before anybody gets an answer.
  for (const cluster::Output& output : outputs) {
    std::visit([this](const auto& each) { carry_out(each); }, output);
  }
}

void Host::read_inbox() {
  for (Inbox::Mail& mail : port().inbox().take()) {
    if (const auto* input = std::get_if<cluster::Input>(&mail)) feed(*input);
    if (auto* question = std::get_if<Question>(&mail)) handler_.take(std::move(*question));
    if (const auto* said = std::get_if<Notice>(&mail)) notice(*said);
    if (const auto* task = std::get_if<Inbox::Task>(&mail)) (*task)();
  }
}

void Host::take(Children::News news) {
  if (const auto* ended = std::get_if<cluster::ChildEnded>(&news.what)) {
    detail(news.node, cat("has ended: ", ended->cause));
    return feed(*ended);
  }
  const Event& event = std::get<Event>(news.what);
  // What a deposed coordinator still reports must not hide the news of its successor.
  const bool is_current = view_.map->leader == view_.self;
  if (const auto* said = std::get_if<cluster::Event>(&event)) {
    if (const auto* stats = std::get_if<cluster::Stats>(said); stats && is_current)
      status_.take(stats->stats);
    feed(cluster::ChildSaid{news.child, *said});
  } else if (const auto* made = std::get_if<NewFrame>(&event)) {
    if (auto frame = parse_frame(made->json); frame && is_current) status_.show(std::move(*frame));
  } else if (const auto* told = std::get_if<Notice>(&event)) {
    // The coordinator's own host has shown its warnings already.
    if ((!told->is_relayed || !is_current) && !refusals_.are_quoted_in(told->text)) notice(*told);
  } else if (const auto* refusal = std::get_if<Refusal>(&event)) {
    refusals_.add(now(), news.node, news.node == worker_node({view_.map->main_worker}),
                  refusal->why);
    feed(cluster::ChildSaid{news.child, cluster::ScriptRefused{}});
  } else if (const auto* saved = std::get_if<store::SavedFiles>(&event)) {
    const bool is_new = !files_.has_model() && !saved->model.empty();
    files_.note(*saved);
    const auto run =
        saved->elsewhere.empty() ? files_.folder() : store::RunFolder{saved->elsewhere};
    const cluster::ModelSaved model{saved->is_complete, store::absolute_path(run.checkpoints())};
    if (is_new) feed(cluster::ChildSaid{news.child, model});
  }
}

// ---- what follows from the map ----

void Host::follow_the_map() {
  const std::optional<HostId> leader = agent_.leader(now());
  const bool is_new = agent_.map().stamp != view_.map->stamp;
  if (!is_new && leader == view_.leader) return;
  const View before = view_;
  view_.leader = leader;
  if (is_new) view_.map = std::make_shared<const cluster::ClusterMap>(agent_.map());
  handler_.see(view_);
  if (!is_new) return;
  const cluster::ClusterMap& map = *view_.map;
  fetcher_.see(view_, status_.frame());
  files_.map_changed();
  files_.write_map(view_, now(), exit_.has_value());
  if (const auto coordinator = children_.find(kCoordinator);
      coordinator && map.hosts != before.map->hosts) {
    children_.tell(*coordinator, view_.names());
  }
  if (map.leader != before.map->leader) checkpoint_fetch_.request_stop();
  const bool has_new_token = map.token != before.map->token;
  if (has_new_token || map.leader != before.map->leader) (void)write_access();
  if (has_new_token && (membership_.owner || view_.leads())) (void)announce();
}

// Commands on a host without a port go to the leader.
Status Host::write_access() {
  const bool listens = !port().address().empty();
  const std::string address = listens ? port().address() : view_.address_of(view_.map->leader);
  if (address.empty()) return {};
  return files_.write_access({address, view_.map->token},
                             listens ? view_.address_of(view_.self) : "");
}

Status Host::announce() {
  if (!options_.on_invitation || port().address().empty()) return {};
  std::vector<std::string> addresses = port().addresses();
  if (const std::string own = view_.address_of(view_.self); !own.empty()) {
    std::erase(addresses, own);
    addresses.insert(addresses.begin(), own);
  }
  std::vector<net::JoinToken> tokens;
  for (const std::string& address : addresses) tokens.push_back({address, view_.map->token});
  return options_.on_invitation(tokens);
}

void Host::keep_house() {
  follow_the_map();
  status_.watch();
  files_.write_map(view_, now(), exit_.has_value());
  if (options_.is_watched && options_.is_watched()) fetcher_.watch_all_workers();
  looked_around_ = now();
  if (options_.supervisor != 0 && os::parent_process() != options_.supervisor && !exit_) {
    // A coordinator that sees its input close ends the run, and the other hosts should go on.
    const auto coordinator = children_.find(kCoordinator);
    if (coordinator && view_.map->hosts.size() > 1) children_.kill(*coordinator);
    exit_ = {.exit_code = ExitCode::Failed,
             .error = Error{Code::Unavailable,
                            "somebody has killed the command that has started the run"},
             .why_no_model = "the run was ended before it was saved"};
  }
  if (const std::string news = files_.watch(); !news.empty()) {
    notice(news);
    files_.write_processes();
    const auto coordinator = children_.find(kCoordinator);
    const bool trains =
        status_.stats() && status_.stats()->phase == core::Phase::Training && !view_.map->stopping;
    if (coordinator && trains && store::newest_checkpoint(files_.folder().checkpoints()).empty()) {
      children_.tell(*coordinator, core::SaveNow{});
    }
  }
  if (!view_.map->stopping && !exit_) {
    const bool is_training = status_.stats() && status_.stats()->training;
    for (const std::string& line : refusals_.take_due(now(), is_training)) notice(line);
  }
  files_.follow(children_, epoch(), looked_around_);
}

// ---- outputs ----

void Host::carry_out(const cluster::SendTo& send) {
  port().gateway().send(send.to, cluster::encode(send.message));
}

void Host::carry_out(const cluster::Route& route) {
  View view = view_;
  view.map = route.map;
  port().gateway().set_routes(view.routes());
}

void Host::carry_out(const cluster::Spawn& spawn) {
  files_.restore();
  const Admission& admission = membership_.admission;
  const store::RunFolder folder = files_.folder();
  Job job{.id = admission.job_id,
          .secret = admission.secret,
          .run = admission.run,
          .folder = store::absolute_path(options_.folder.path),
          .link = folder.link,
          .sockets = port().sockets(),
          .epoch = epoch(),
          .generation = spawn.generation,
          .local = spawn.local,
          .has_servers = cluster::holds_a_shard(*view_.map, view_.self),
          .is_main = spawn.is_main};
  job.is_open = membership_.is_open;
  job.all_workers = job.hosts = 0;
  for (const core::Machine& machine : view_.map->machines(view_.self)) {
    if (machine.is_local) job.workers = machine.workers;
    job.all_workers += machine.is_present ? machine.workers : 0;
    job.hosts += machine.is_present ? 1 : 0;
  }
  if (spawn.node == kCoordinator) {
    job.start = spawn.coordinator;
    job.start.lease = with_sleep(job.start.lease);
    if (status_.stats()) job.before = *status_.stats();
    if (!status_.frame().status.is_null())
      job.frame = monitoring::json_line(monitoring::to_json(status_.frame()));
    job.names = view_.names();
  }
  // A script that has run out of memory reads its new limit from the status.
  if (spawn.node.role == Role::Worker) fetcher_.refresh();
  const os::ProcessSpec command = command_of(spawn, options_.config, folder, programs_);
  detail(spawn.node, cat("starts ", command.program, "; its log is ", command.log));
  children_.start(spawn.child, spawn.node, command, job);
}

void Host::carry_out(const cluster::Tell& tell) {
  if (const auto* lease = std::get_if<core::LeaseRenewed>(&tell.command)) {
    children_.tell(tell.child, core::LeaseRenewed{with_sleep(lease->until)});
    return;
  }
  const auto* main = std::get_if<core::MainChanged>(&tell.command);
  if (main != nullptr && main->is_main && options_.config.is_script()) {
    children_.tell(tell.child, ShowOutput{os::share_output()});
  }
  children_.tell(tell.child, tell.command);
}

void Host::carry_out(const cluster::Reply& reply) {
  if (const auto asked = asked_.extract(reply.id)) asked.mapped()(reply);
}

// ---- the end ----

// A coordinator's last frame does not say whether the run has succeeded. A host that leaves a run
// which goes on knows no exit.
void Host::show_exit() {
  for (const cluster::ScriptFailure& failure : agent_.script_failures())
    script_failures_.add(failure.node, failure.why);
  const cluster::ClusterMap& map = agent_.latest_map();
  const std::optional<cluster::RunEnd>& end = map.ended;
  if (!exit_->has_led && !end) return;
  // The main script may fail after the training, which only its own host sees.
  const bool knows_more =
      exit_->has_led || (end->exit_code == ExitCode::Ok && is_failure(exit_->exit_code));
  view_.exit = knows_more ? exit_->exit_code : end->exit_code;
  view_.misses_script_end = options_.config.is_script() && view_.exit == ExitCode::Ok &&
                            map.host_of(worker_node({map.main_worker})) != view_.self;
  view_.failure = exit_->error ? exit_->error->what : script_failures_.last();
  handler_.see(view_);
  if (!status_.frame().status.is_null()) status_.show(status_.frame());
}

// The other scripts may have raised an exception while the agent's last children ended.
void Host::collect_late_failures() {
  const std::string known = script_failures_.last();
  for (const Children::News& news : children_.collect()) {
    const auto* const said = std::get_if<cluster::Event>(std::get_if<Event>(&news.what));
    const auto* const raised = std::get_if<cluster::ScriptRaised>(said);
    if (raised != nullptr && news.node != worker_node({view_.map->main_worker}))
      script_failures_.add(news.node, raised->why);
  }
  if (script_failures_.last() != known) show_exit();
}

// `paceline watch` asks once a second, and only this port can tell it how the run has ended.
void Host::await_watchers(std::chrono::steady_clock::time_point ended) {
  constexpr Duration kWatcherTimeout = std::chrono::seconds(5);
  constexpr Duration kOtherWatchers = std::chrono::milliseconds(1200);
  if (!view_.exit || handler_.watched_at() < ended - kWatcherTimeout) return;
  const auto is_served = [&] {
    const bool has_answered = handler_.watched_at() > ended;
    return std::chrono::steady_clock::now() >
           ended + (has_answered ? kOtherWatchers : kWatcherTimeout);
  };
  while (!is_served()) {
    std::this_thread::sleep_for(std::chrono::milliseconds(20));
    read_inbox();
  }
}

void Host::end_children() {
  for (const auto& [id, on_reply] : std::exchange(asked_, {})) {
    on_reply({.error = Error{Code::Unavailable, "this machine's part in the run is over"}});
  }
  children_.close_inputs();
  checkpoint_fetch_.request_stop();
  fetcher_.finish();
  Time deadline = now() + exit_->grace;
  bool is_over = false;
  os::end_descendants(Duration::max() / 2, [&] {
    read_inbox();
    for (const os::StopSignal signal : signals_.take()) {
      if (signal == os::StopSignal::Interrupt && now() - signalled_ > kSameSignal) deadline = now();
    }
    if (now() >= deadline && !std::exchange(is_over, true)) report_kills();
    return is_over;
  });
}

// Names the user's processes that are still there. A run that has ended well, has failed before its
// first step, or has refused its script leaves only processes whose work nobody needs.
void Host::report_kills() {
  const std::optional<cluster::RunEnd>& stopping = view_.map->stopping;
  const bool is_stopped =
      is_stop_request(exit_->exit_code) || (stopping && is_stop_request(stopping->exit_code));
  if (!options_.config.is_script() || !(is_stopped || exit_->is_script_cut_short)) return;
  if (exit_->error && refusals_.explain(exit_->error->what)) return;
  std::set<int> others;
  for (const os::ProcessInfo& process : os::all_processes()) {
    if (process.parent == os::process_id()) others.insert(process.pid);
  }
  std::vector<std::string> names;
  for (const auto& [node, pid] : children_.list()) {
    if (others.erase(os::child_above(pid)) == 0 || node.role != Role::Worker) continue;
    const bool is_main = node.index == view_.map->main_worker;
    names.push_back(is_main ? "the main script" : cat("the script of ", to_string(node)));
  }
  if (!others.empty()) {
    names.push_back(cat(others.size(), others.size() == 1 ? " process" : " processes",
                        " that a script has started"));
  }
  if (!names.empty()) notice(cat("killing what still runs: ", join(names)));
}

HostResult Host::result() {
  files_.restore();
  if (const std::string news = files_.watch(); !news.empty()) notice(news);
  const store::RunFolder folder = files_.folder();
  const cluster::Host* const self = view_.map->find(view_.self);
  const bool has_left = self != nullptr && self->presence == cluster::Presence::Leaving;
  const bool has_led = exit_->has_led || (membership_.owner && !has_left);
  checkpoint_fetch_.stop();  // It writes into the same folder.
  // Only a complete run is certain to have saved a newer model than this host's workers had.
  const std::optional<cluster::RunEnd>& end = agent_.latest_map().ended;
  if (files_.has_model() || (end && end->exit_code == ExitCode::Ok)) {
    std::error_code error;
    std::filesystem::remove_all(folder.cached_model(), error);
  } else {
    const auto adopted = store::adopt_cached_model(folder.cached_model(), folder.checkpoints(),
                                                   options_.config.unit());
    if (!adopted) notice(to_string(adopted.error()));
    if (adopted && !adopted->empty() && !has_led && exit_->exit_code != ExitCode::Ok &&
        exit_->remote_model.empty() && !exit_->is_cut_off) {
      notice(cat("this machine's newest model is in ", adopted->string()));
    }
  }
  files_.flush();
  files_.remove_access();
  if (exit_->revokes_final) files_.revoke_final();
  HostFiles::Found found = files_.look_for_the_model(exit_->why_no_model);
  const cluster::ClusterMap& map = *view_.map;
  HostResult result{*exit_};
  result.has_led = has_led;
  if (status_.stats()) result.stats = *status_.stats();
  result.setup_seconds = status_.setup_seconds();
  result.saved = std::move(found.saved);
  result.folder = {folder.path};
  if (map.engine == core::Engine::ParameterServer)
    result.servers = static_cast<std::uint32_t>(map.shards.size());
  result.status = status_.frame().status;
  if (const auto why = result.error ? refusals_.take_reason_of(result.error->what) : std::nullopt) {
    result.is_refused = true;
    result.error = {result.error->code, *why};
  } else if (result.error && result.error->fix.empty()) {
    const std::string logs = (folder.path / "logs").string();
    if (exit_->culprit) {
      result.error->fix = cat("its log is ", children_.log_of(*exit_->culprit).string());
    } else if (membership_.is_open) {
      result.error->fix = cat(
          "a script's output is on the machine that ran it, and this machine's logs are in ", logs);
    } else {
      result.error->fix = cat("the logs are in ", logs);
    }
  }
  if (result.error) script_failures_.note_shown(result.error->what);
  result.refusals = refusals_.take_all();
  for (const std::string& line : result.refusals) script_failures_.note_shown(line);
  for (std::string& line : script_failures_.unseen_lines(view_))
    result.refusals.push_back(std::move(line));
  script_failures_.add_to(result.stats);
  result.remote_best = cluster::best_model_elsewhere(agent_.map(), view_.self);
  if (found.is_result_deleted && !result.error) {
    result.error = {Code::Refused, "the saved model was deleted"};
    result.exit_code = ExitCode::Refused;
  }
  return result;
}

HostResult never_begun(const HostOptions& options, Error error) {
  HostResult result{
      {.exit_code = exit_code_of(error), .error = std::move(error), .has_led = !options.admission}};
  result.saved.problem = "training had not begun";
  result.folder = options.folder;
  return result;
}

}  // namespace

HostResult run_host(HostOptions options) {
  os::fill_standard_streams();
  os::Signals signals;
  os::adopt_orphans();
  auto membership = membership_of(options);
  if (!membership) return never_begun(options, membership.error());
  if (signals.fd() < 0)
    return never_begun(options, {Code::Refused, "the machine has too few open files"});
  std::optional<Host> host;
  try {
    os::without_signals([&] { host.emplace(options, std::move(*membership), signals); });
  } catch (const std::system_error& error) {
    return never_begun(options, {Code::Refused, cat("cannot start a thread: ", error.what()),
                                 "the machine is short of processes, memory or open files"});
  }
  return host->run();
}

}  // namespace paceline::runtime
