#include "paceline/runtime/child/run_process.h"

#include <atomic>
#include <chrono>
#include <cstdlib>
#include <ctime>
#include <new>
#include <thread>
#include <utility>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/lockstep/exchange/aggregator.h"
#include "paceline/net/gateway.h"
#include "paceline/os/cores.h"
#include "paceline/os/events.h"
#include "paceline/os/file.h"
#include "paceline/os/machine.h"
#include "paceline/os/output.h"
#include "paceline/os/self.h"
#include "paceline/protocol/validate.h"
#include "paceline/runtime/client/control.h"
#include "paceline/runtime/log_format.h"
#include "paceline/runtime/worker/telemetry.h"
#include "paceline/runtime/worker/watchdog.h"
#include "paceline/store/checkpoint.h"

namespace paceline::runtime {
namespace {

// Fresh pages cost more than the update that fills them, so buffers must outlast a long step.
constexpr Duration kTrimPool = std::chrono::seconds(20);
constexpr Duration kSendTimeout = std::chrono::seconds(1);
const core::StopRequested kAgentEnded{ExitCode::Terminated, "the agent has ended"};

enum class ScriptRole : std::uint8_t { Unknown, Other, Promoted, Main };
std::atomic<ScriptRole> script_role = ScriptRole::Unknown;

Channel channel_of(const EmbeddedWorker& embedded) {
  return {os::Fd(embedded.from_agent), os::Fd(embedded.to_agent),
          os::open_to_append(store::RunFolder{embedded.folder}.log(worker_node({embedded.index})))};
}

}  // namespace

std::uint64_t draw_process_id() {
  std::uint64_t process_id = 0;
  while (process_id == 0) {
    if (!os::draw_random(std::as_writable_bytes(std::span(&process_id, 1)))) std::abort();
  }
  return process_id;
}

Channel standard_channel() {
  Channel channel{os::duplicate(os::kStandardInput), os::duplicate(os::kStandardOutput),
                  os::duplicate(os::kStandardError)};
  if (channel.out.is_open()) os::redirect(os::kStandardOutput, os::kStandardError);
  return channel;
}

EventSender::EventSender(os::Fd out) : out_(std::move(out)) { os::make_non_blocking(out_); }

void EventSender::send(const Event& event) {
  const MutexLock lock(mutex_);
  rest_ += to_line(event) + "\n";
  while (write_some() && os::await_room(out_.get(), kSendTimeout)) {
  }
}

void EventSender::offer(const std::function<std::vector<Event>()>& events) {
  const MutexLock lock(mutex_);
  if (write_some()) return;
  for (const Event& event : events()) rest_ += to_line(event) + "\n";
  write_some();
}

void EventSender::make_room() { os::enlarge_pipe(out_); }

bool EventSender::write_some() {
  os::write_some(out_.get(), rest_);
  return !rest_.empty();
}

std::optional<bool> is_main_script() {
  const ScriptRole role = script_role;
  return role == ScriptRole::Unknown ? std::nullopt : std::optional(role != ScriptRole::Other);
}

bool take_promotion() {
  ScriptRole expected = ScriptRole::Promoted;
  return script_role.compare_exchange_strong(expected, ScriptRole::Main);
}

RunProcess::RunProcess(const EmbeddedWorker& embedded)
    : RunProcess(worker_node({embedded.index}), embedded.folder, channel_of(embedded)) {
  embedded_ = &embedded;
}

Status RunProcess::begin() {
  os::ignore_broken_pipes();
  // A signal to all processes is meant for the run. The agent gets it too, and then has the
  // coordinator and the servers save the model.
  if (self_ == kCoordinator || self_.role == Role::Server) os::ignore_termination();
  // A worker finishes its step first.
  if (self_.role == Role::Worker && embedded_ == nullptr) signals_ = os::catch_termination();
  if (self_ == kCoordinator) sender_.make_room();
  os::make_non_blocking(in_);
  if (const Status job = read_job(); !job) return job;
  script_role = job_.is_main ? ScriptRole::Main : ScriptRole::Other;
  if (embedded_ != nullptr) {
    send(ScriptProcess{os::process_id()});
    send(cluster::ReachedLoop{});
  }
  folder_.link = job_.link;
  if (!log_.is_open()) log_ = os::open_to_append(folder().log(self_));  // The folder has moved.
  auto config = store::read_run_spec(folder().config().string());
  if (!config) return fail(config.error());
  config_ = std::move(*config);
  pool_.spill_to(folder().path.string());
  const unsigned servers = config_.is_lockstep() ? 1 : config_.cluster.servers;
  live_processor().cpu().set_threads(
      processor_threads(self_.role, {os::usable_cores(), job_.workers, servers}));
  loop_.emplace(net::EventLoop::Clock::time_point(std::chrono::nanoseconds(job_.epoch)));
  return {};
}

Status RunProcess::read_job() {
  std::vector<std::string> lines;
  while (lines.empty()) {
    const bool is_ready = os::await_data({in_.get()}, kJobTimeout).front();
    lines = agent_.read();
    if (lines.empty() && (!is_ready || agent_.closed())) {
      return invalid("no job on standard input", "`paceline train` starts this program");
    }
  }
  auto job = parse_job(lines.front());
  if (!job) return fail(job.error());
  job_ = std::move(*job);
  early_.assign(lines.begin() + 1, lines.end());
  return {};
}

// A line has the time in UTC, the level, host, role and rank. Any thread may call this.
void RunProcess::log(core::Level level, const std::string& text, core::Topic topic) {
  if (level == core::Level::Debug) return;
  const auto now = std::chrono::system_clock::now();
  const std::time_t seconds = std::chrono::system_clock::to_time_t(now);
  std::tm utc{};
  gmtime_r(&seconds, &utc);
  char time[32];
  std::strftime(time, sizeof time, "%Y-%m-%dT%H:%M:%S", &utc);
  const std::string milliseconds =
      std::to_string(1000 + now.time_since_epoch() / std::chrono::milliseconds(1) % 1000).substr(1);
  const std::string line =
      cat(time, ".", milliseconds, "Z", level_field(level), machine_name(), " ",
          to_string(self_.role), " ", self_.index, ": ", printable_lines(text), "\n");
  os::write_all(log_.get(), line);  // in one piece, whoever else writes
  // The user sees the coordinator's warnings. A line that begins with "waiting" is only progress.
  if (self_ == kCoordinator && level == core::Level::Warning)
    send(Notice{.text = text, .topic = topic, .is_warning = !text.starts_with("waiting ")});
}

std::function<Status(const core::Save&)> RunProcess::model_cache() {
  if (!job_.is_open) return nullptr;  // No other host could use the copy.
  return [this](const core::Save& save) -> Status {
    std::error_code error;
    std::filesystem::create_directory(folder().cached_model(), error);
    // One copy for each host is enough.
    const os::Fd lock = os::open_to_read(folder().cached_model());
    if (!os::try_lock(lock)) return {};
    const std::vector folders{folder().cached_model()};
    const core::SavedProgress had = store::find_newest_checkpoint(folders).progress;
    const core::SavedProgress has = save.checkpoint.saved_progress();
    if (std::tie(has.weights, has.optimizer) <= std::tie(had.weights, had.optimizer)) return {};
    const auto path = store::write_checkpoint(folder().cached_model(), save, config_.unit());
    if (!path) {
      log(core::Level::Warning, to_string(path.error()));
      return fail(path.error());
    }
    store::remove_old_checkpoints(folder().cached_model(), 1, {});
    send(cluster::CacheSaved{has});
    return {};
  };
}

HostNames RunProcess::names() {
  const MutexLock lock(mutex_);
  return names_.value_or(job_.names);
}

core::HostLoad RunProcess::with_counts(core::HostLoad load) const {
  load.workers = job_.workers;
  load.hosts = std::max({job_.hosts, config_.cluster.min_machines, 1U});
  load.all_workers = std::max({job_.all_workers, load.workers, config_.cluster.min_machines});
  const std::uint32_t holders = std::min(config_.cluster.server_hosts, load.hosts);
  load.server_share = job_.has_servers ? 1.0 / holders : 0;
  return load;
}

bool RunProcess::has_room_for_lookahead(const core::HostLoad& load) const {
  const auto [free, total] = os::memory();
  return core::has_room_for_lookahead(with_counts(load), {free, total});
}

Status RunProcess::check_memory(const core::HostLoad& load) {
  const auto [free, total] = os::memory();
  const Result<std::string> warning = core::judge_memory(with_counts(load), {free, total});
  if (!warning) return fail(warning.error());
  if (warning->empty() || job_.local != 0) return {};
  log(core::Level::Warning, *warning);
  send(Notice{.text = *warning, .is_warning = true});
  return {};
}

void RunProcess::make_driver(Effects effects) {
  net::TransportOptions options{
      .self = self_, .job = job_.id, .secret = job_.secret, .sockets = job_.sockets};
  options.link_timeout = from_seconds(config_.cluster.lost_after);
  // An aggregator never learns the model's size, and gets only small buckets.
  if (self_.role == Role::Server && config_.is_lockstep()) {
    options.limits.payload_bytes = protocol::kMaxBucketFloats * sizeof(float);
    options.max_queued_bytes = lockstep::kMaxWindow * options.limits.payload_bytes;
  }
  effects.log = [this](const core::Log& line) { log(line.level, line.text, line.topic); };
  driver_.emplace(*loop_, std::move(options), pool_, std::move(effects));
  driver_->every(kTrimPool, [this] { pool_.trim(); });
}

std::string RunProcess::address_of(NodeId node) const {
  return net::socket_address(job_.sockets, node);
}

Status RunProcess::listen() {
  const auto address = driver_->listen(address_of(self_));
  if (!address) return fail(address.error());
  log(core::Level::Info, cat("listening at ", *address));
  send(cluster::Listening{});
  return {};
}

void RunProcess::tell_agent(const core::Input& input) {
  const auto* received = std::get_if<core::Received>(&input);
  if (received == nullptr || received->from != kCoordinator) return;
  if (const auto* notice = std::get_if<protocol::Notice>(&received->message)) {
    log(core::Level::Warning, notice->text);
    send(Notice{.text = notice->text, .is_relayed = true, .is_warning = true});
  }
  const auto* expelled = std::get_if<protocol::Expelled>(&received->message);
  if (expelled != nullptr && expelled->incarnation == 0) {
    log(core::Level::Error, expelled->why);
    send(Refusal{expelled->why});
  }
  if (expelled != nullptr && (expelled->incarnation == 0 || config().is_lockstep()))
    send(cluster::WorkerRefused{expelled->why, expelled->incarnation == 0});
}

core::Stop RunProcess::drive(Driver::StepFunction step) {
  const Driver::StepFunction watched = [&](Time now, const core::Input& input) {
    core::Outputs outputs = step(now, input);
    if (embedded_ == nullptr) return outputs;
    Watchdog::instance().observe(
        input, outputs, from_seconds(config_.cluster.hang_after),
        [this](const std::string& text) { log(core::Level::Warning, text); });
    return outputs;
  };
  TelemetrySender& telemetry = TelemetrySender::instance();
  telemetry.attach([this](core::Input input) { driver_->post(std::move(input)); });
  os::Bell ended;
  core::Stop stop;
  std::thread loop([&] {
    try {
      stop = driver_->run([&](Time now, const core::Input& input) {
        tell_agent(input);
        if (self_.role != Role::Worker) return step(now, input);
        return telemetry.step(now, input, watched, driver_->counters());
      });
    } catch (const std::bad_alloc&) {
      stop = {ExitCode::Refused,
              "the machine has no more memory: fewer workers or a smaller model need less"};
    }
    ended.ring();
  });
  listen_to_agent(ended.fd());
  loop.join();
  telemetry.attach(nullptr);
  // The agent must not hear that a hung worker has ended in order, or it would not restart it.
  if (embedded_ != nullptr) Watchdog::instance().release();
  return stop;
}

int RunProcess::end(const core::Stop& stop) {
  if (live_processor().gpu() != nullptr) log(core::Level::Info, live_processor().describe_work());
  log(stop.exit_code == ExitCode::Ok ? core::Level::Info : core::Level::Error,
      cat("ends: ", stop.why));
  send(stop);
  // The destructor would wait for a gradient that nobody needs any more.
  if (embedded_ == nullptr && driver_->computing()) std::_Exit(to_int(stop.exit_code));
  return to_int(stop.exit_code);
}

// Runs on the main thread until the role has ended.
void RunProcess::listen_to_agent(int ended) {
  if (agent_.closed()) driver_->post(kAgentEnded);  // It ended before this driver began.
  handle_agent();                                   // Some commands may have come with the job.
  ScriptNews* const script = embedded_ == nullptr ? nullptr : embedded_->news;
  bool drains = false;
  while (true) {
    const std::vector<bool> ready =
        os::await_data({ended, drains ? -1 : signals_.get(), script ? script->fd() : -1,
                        agent_.closed() ? -1 : in_.get()},
                       std::chrono::hours(1));
    if (ready[0]) return;
    if (ready[1]) {
      drains = true;
      driver_->post(drain_request());
    }
    if (ready[2]) {
      for (const ScriptNews::Item& item : script->take()) {
        if (const auto* stop = std::get_if<core::StopRequested>(&item)) driver_->post(*stop);
        if (const auto* said = std::get_if<core::FromScript>(&item)) driver_->post(*said);
        if (const auto* event = std::get_if<cluster::Event>(&item)) send(*event);
      }
    }
    handle_agent();
  }
}

void RunProcess::handle_agent() {
  if (agent_.closed()) return;
  std::vector<std::string> lines = std::exchange(early_, {});
  for (std::string& line : agent_.read()) lines.push_back(std::move(line));
  for (const std::string& line : lines) {
    const auto command = parse_command(line);
    command ? obey(*command) : log(core::Level::Error, to_string(command.error()));
  }
  if (agent_.closed()) driver_->post(kAgentEnded);
}

void RunProcess::obey(const Command& command) {
  if (const auto* names = std::get_if<HostNames>(&command)) {
    const MutexLock lock(mutex_);
    names_ = *names;
    return;
  }
  if (const auto* show = std::get_if<ShowOutput>(&command))
    return os::use_shared_output(show->name);
  const auto& order = std::get<cluster::Command>(command);
  if (const auto* main = std::get_if<core::MainChanged>(&order)) {
    script_role = main->is_main ? ScriptRole::Promoted : ScriptRole::Other;
    if (embedded_ != nullptr && !main->is_main) os::use_as_output(log_.get());
  }
  std::visit([this](const auto& input) { driver_->post(input); }, order);
}

}  // namespace paceline::runtime
