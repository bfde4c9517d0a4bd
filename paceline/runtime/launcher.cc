#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <utility>
#include <vector>

#include <fcntl.h>
#include <nlohmann/json.hpp>
#include <poll.h>
#include <sys/random.h>
#include <sys/resource.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/runtime/control_service.h"
#include "paceline/runtime/frame_outbox.h"
#include "paceline/runtime/launcher_class.h"
#include "paceline/runtime/standby.h"
#include "paceline/store/checkpoint.h"

namespace paceline::runtime {
namespace {

using namespace std::chrono_literals;

constexpr auto kTick = 200ms;
constexpr auto kLookAtLogs = 10s;
constexpr auto kTakeOver = 10s;      // A replica has this long to take over.
constexpr Duration kEndGrace = 2s;   // The others have this long after the coordinator's end.
constexpr Duration kLastWork = 10s;  // A script has this long after Ctrl+C.
constexpr auto kSameSignal = 500ms;  // One Ctrl+C may arrive twice.
constexpr std::size_t kMaxLog = 32U << 20U;  // bytes
constexpr std::size_t kLogKept = 1U << 20U;  // A log keeps this many bytes at each end.

constexpr std::size_t kTokenDigits = 32;  // These hexadecimal digits hold 128 bits.

// Takes the middle out of a log that has grown too long. Returns how many lines it had. A line that
// is written at this very moment may be lost with it.
std::uint64_t shorten(const std::string& path) {
  std::error_code error;
  if (std::filesystem::file_size(path, error) < kMaxLog || error) return 0;
  const auto text = store::read_file(path);
  if (!text || text->size() < kMaxLog) return 0;
  const std::size_t begin = text->rfind('\n', kLogKept) + 1;
  const std::size_t end = text->find('\n', text->size() - kLogKept) + 1;
  const std::string_view middle = std::string_view(*text).substr(begin, end - begin);
  const auto lines = static_cast<std::uint64_t>(std::ranges::count(middle, '\n'));
  // The writers append, so they go on at the new end.
  std::filesystem::resize_file(path, begin, error);
  std::ofstream(path, std::ios::app) << "--- " << lines << " lines are left out here ---\n"
                                     << std::string_view(*text).substr(end);
  return lines;
}

}  // namespace

LaunchResult Launcher::run() {
  Status begun = prepare();
  if (begun) begun = start(kCoordinator);
  if (!begun) abort(begun.error());
  deadline_ = Clock::now() + seconds_of(options_.config.cluster.start_timeout);
  while (!over_) wait_and_handle();
  say_goodbye();
  await_the_script();
  // After Ctrl+C a script may have something to save, as without Paceline.
  const bool has_last_work =
      options_.config.is_script() && stopping_ && stopping_->exit_code == ExitCode::Interrupted;
  end_descendants(error_ || hurry_ ? 0s
                  : has_last_work  ? kLastWork
                                   : kEndGrace,
                  [&] {
                    handle_signals();
                    return hurry_;
                  });
  look_for_the_model();
  remove_join_token(keeper_.folder());
  return result();
}

// A child ends when its input closes, and that may overtake the coordinator's last message. So the
// launcher first tells the workers how the run ended. A script acts on that, after Ctrl+C
// for example.
void Launcher::say_goodbye() {
  for (Member& member : members_) {
    if (member.node.role == Role::Worker && !member.ended && coordinator().stop_reason) {
      const core::StopRequested stop{.exit_code = ExitCode::Ok,
                                     .why = coordinator().stop_reason->why,
                                     .run_exit_code = coordinator().stop_reason->exit_code};
      runtime::send(member, to_line(Command{.stop = stop}));
    }
    member.child.in.reset();
  }
}

// The main script may have work after its training, such as uploading the model.
void Launcher::await_the_script() {
  const auto is_there = [](const Member& member) {
    return member.node == kMainScript && !member.ended;
  };
  while (has_script_ended_ && !hurry_ && std::ranges::any_of(members_, is_there)) {
    wait_and_handle();
  }
}

// ---- the start ----

Status Launcher::prepare() {
  auto signals = become_launcher();
  if (!signals) return fail(signals.error());
  signals_ = std::move(*signals);
  if (auto raised = raise_file_limit(); !raised) return raised;

  std::uint64_t random = 0;
  if (getrandom(job_.secret.data(), job_.secret.size(), 0) < 0 ||
      getrandom(&random, sizeof random, 0) < 0) {
    return fail(Code::Refused, "the machine gives no random numbers");
  }
  job_.id = cat(keeper_.folder().name(), "-", random);
  job_.folder = store::absolute_path(keeper_.folder().path);
  job_.link = keeper_.folder().link;
  job_.epoch = std::chrono::nanoseconds(options_.began.time_since_epoch()).count();
  job_.proxy = options_.proxy;
  job_.script = options_.script_sha256;
  if (!options_.config.is_script()) job_.backend = Backend::Policy;
  job_.token = options_.token;
  if (!job_.token.empty()) return {};
  protocol::Secret token{};
  if (getrandom(token.data(), token.size(), 0) < 0) {
    return fail(Code::Refused, "the machine gives no random numbers");
  }
  job_.token = protocol::secret_hex(token).substr(0, kTokenDigits);
  return {};
}

// The launcher has two pipes to each process. The coordinator and the servers have a link to each.
Status Launcher::raise_file_limit() const {
  constexpr rlim_t kOthers = 64;  // Libraries, data, logs and the page's clients need these.
  const store::RunSpec::Cluster& cluster = options_.config.cluster;
  const rlim_t servers = rlim_t{cluster.servers} * (1 + cluster.replicas.count);
  const rlim_t needed = kOthers + 2 * (2 + servers + cluster.workers);
  rlimit limit{};
  if (getrlimit(RLIMIT_NOFILE, &limit) != 0 || limit.rlim_cur >= needed) return {};
  limit.rlim_cur = std::min(needed, limit.rlim_max);
  if (setrlimit(RLIMIT_NOFILE, &limit) == 0 && limit.rlim_cur >= needed) return {};
  return fail(Code::Refused,
              cat("a run of ", cluster.workers, " workers needs ", needed,
                  " open files in a process, and the limit is ", limit.rlim_max),
              cat("raise the limit with `ulimit -n ", needed, "`, or set cluster.workers lower"),
              "ulimit -n");
}

Status Launcher::start(NodeId node) {
  keeper_.restore();
  const store::RunSpec& config = options_.config;
  const std::string& folder = job_.folder;
  const std::string index = std::to_string(node.index);
  ProcessSpec process{options_.paceline, {}, keeper_.folder().log(node).string()};
  if (node.role == Role::Worker || node == kEvaluator) {
    process = worker_process(config, keeper_.folder(), node, node.index, config.cluster.workers);
    if (process.program.empty()) process.program = options_.paceline + "-worker";
    process.is_shown = config.is_script() && node == kMainScript;
  } else if (node == kCoordinator) {
    process.arguments = {"coordinator", folder};
  } else {
    process.arguments = {node.role == Role::Server ? "server" : "replica", folder, "--index",
                         index};
  }
  Job job = job_;
  if (node != kCoordinator) job.proxy = job.token = job.script = "";
  if (node == kCoordinator && !job_.coordinator.empty()) {
    job.term = ++term_;
    job.before = stats_;
    job.frame = frame_;
    job.rolls_back = rolls_back_;
    const auto adopted =
        store::adopt_cached_model(keeper_.folder().cached_model(), keeper_.folder().checkpoints());
    if (!adopted) notice(to_string(adopted.error()));
  }
  if (node.role == Role::Replica) job.follows = servers_[node.index];
  auto member = start_member(node, process, job);
  if (!member) return fail(member.error());
  members_.push_back(std::move(*member));
  return {};
}

Status Launcher::start_servers() {
  if (job_.backend != Backend::Policy) return {};
  for (std::uint32_t s = 0; s < server_count_; ++s) {
    if (const Status started = start(server_node(s)); !started) return started;
  }
  return {};
}

Status Launcher::start_others() {
  const store::RunSpec& config = options_.config;
  std::vector<NodeId> nodes;
  if (term_ == 0 || rolls_back_) {
    if (const Status started = start_servers(); !started) return started;
  }
  if (term_ == 0) {
    for (std::uint32_t w = 0; w < config.cluster.workers; ++w) nodes.push_back(worker_node({w}));
    if (config.train.evaluate) nodes.push_back(kEvaluator);
  }
  for (const NodeId node : nodes) {
    if (const Status started = start(node); !started) return started;
  }
  write_process_list();
  return {};
}

// Writes processes.json for users and tools. The run does not depend on that file.
void Launcher::write_process_list() const {
  auto list = nlohmann::ordered_json::array();
  for (const Member& member : members_) {
    if (member.ended) continue;
    list.push_back({{"role", std::string(to_string(member.node.role))},
                    {"rank", member.node.index},
                    {"pid", member.is_wrapped ? member.script_pid : member.child.pid}});
    if (member.node.role != Role::Server) continue;
    list.back()["is_replicated"] = replicated_.contains(member.node.index);
  }
  const nlohmann::ordered_json all = {{"epoch_nanoseconds", job_.epoch}, {"processes", list}};
  (void)store::write_file(keeper_.folder().path / "processes.json", all.dump(1) + "\n");
}

// ---- while it runs ----

void Launcher::wait_and_handle() {
  std::vector<pollfd> wanted{{signals_.get(), POLLIN, 0}};
  for (const Member& member : members_) {
    if (!member.lines.closed()) wanted.push_back({member.child.out.get(), POLLIN, 0});
  }
  poll(wanted.data(), wanted.size(), static_cast<int>(kTick.count()));
  handle_signals();
  watch_the_folder();
  for (std::size_t i = 0; i < members_.size(); ++i) handle_lines(members_[i]);
  handle_endings();
  handle_time();
}

void Launcher::watch_the_folder() {
  const std::string news = keeper_.watch();
  if (news.empty()) return;
  notice(news);
  const store::RunFolder folder = keeper_.folder();
  for (Member& member : members_) {
    member.log = folder.path / "logs" / std::filesystem::path(member.log).filename();
  }
  write_process_list();
  const bool trains = stats_.phase == core::Phase::Training && !stopping_;
  if (trains && store::newest_checkpoint(folder.checkpoints()).empty()) send({.saves = true});
}

void Launcher::handle_signals() {
  signalfd_siginfo info{};
  while (read(signals_.get(), &info, sizeof info) == sizeof info) {
    if (info.ssi_signo != SIGCHLD) leader_.reset();
    if (info.ssi_signo == SIGINT) stop(ExitCode::Interrupted, "Ctrl+C");
    if (info.ssi_signo == SIGTERM) stop(ExitCode::Terminated, "SIGTERM");
    if (info.ssi_signo == SIGUSR1) stop(ExitCode::Terminated, "SIGUSR1");
    if (info.ssi_signo == SIGHUP) stop(ExitCode::Terminated, "the terminal is gone (SIGHUP)");
  }
}

void Launcher::handle_lines(Member& member) {
  const bool is_of_the_user = member.node.role == Role::Worker || member.node == kEvaluator;
  for (const std::string& line : member.lines.read()) {
    auto event = parse_event(line);
    if (event) {
      handle_event(member, std::move(*event));
    } else if (is_of_the_user) {
      // A user's program may print before it becomes a worker. Such lines belong in its log.
      std::ofstream(member.log, std::ios::app) << line << '\n';
    } else {
      abort(event.error());
    }
  }
}

void Launcher::handle_event(Member& member, Event event) {
  if (member.is_replaced) return;
  member.note(event);
  if (event.pid && member.is_wrapped) write_process_list();
  if (member.node == kCoordinator) coordinator_heard_ = Clock::now();
  if (event.stopped) member.stop_reason = event.stopped;
  if (event.expelled) member.expelled = event.expelled;
  if (event.asked) stop(event.asked->exit_code, event.asked->why);
  if (event.hands_over) begin_hand_over(member);
  if (event.out_of_memory) member.out_of_memory = event.out_of_memory;
  if (event.script_ended && member.node == kMainScript && !member.out_of_memory &&
      !member.expelled) {
    has_script_ended_ = true;
    stop(*event.script_ended,
         *event.script_ended == ExitCode::Ok ? "the script has ended" : "the script has failed");
  }
  if (event.backend && !std::exchange(job_.backend, event.backend) && !stopping_ && !error_) {
    if (const Status started = start_servers(); !started) abort(started.error());
    write_process_list();
  }
  if (event.metrics) handle_metrics(std::move(*event.metrics));
  if (const auto frame = event.frame ? parse_frame(*event.frame) : std::nullopt) {
    frame_ = std::move(*event.frame);
    if (options_.on_frame) options_.on_frame(*frame);
  }
  if (event.notice) notice(*event.notice);
  if (event.leader && !stopping_) {
    steps_down_for_ = {*event.leader, job_.token};
    steps_down_at_ = Clock::now() + HostTimes(options_.config.cluster.host_timeout).redirect;
  }
  if (event.is_replicated) {
    if (*event.is_replicated) replicated_.insert(member.node.index);
    if (!*event.is_replicated) replicated_.erase(member.node.index);
    write_process_list();
  }
  if (event.servers) {
    moves_to_ = event.servers;
    checkpoints_then_ = stats_.checkpoints.written;
  }
  if (event.saved) {
    saved_ = std::move(*event.saved);
    hold_the_model();
  }
  if (event.proxy) announce_proxy(*event.proxy);
  if (event.failed && setup_seconds_) {  // Training has begun, so the others go on.
    member.stop_reason = {exit_code_of(*event.failed), to_string(*event.failed)};
  } else if (event.failed) {
    event.failed->what = cat(to_string(member.node), ": ", event.failed->what);
    abort(std::move(*event.failed));
  }
  if (event.listening) member.takes_over.reset();
  if (event.listening && member.node.role == Role::Server) {
    servers_[member.node.index] = *event.listening;
    start_replicas();
  }
  if (event.listening && member.node == kCoordinator && !std::exchange(listening_, true)) {
    job_.coordinator = *event.listening;
    if (error_ || (stopping_ && term_ == 0)) return;
    if (!is_asked_to_stop()) deadline_.reset();
    if (const Status started = start_others(); !started) abort(started.error());
    if (term_ > 0) report_ended_workers();
    if (stopping_) send({.stop = stopping_});
  }
}

// The owner of the run's folder may query and stop the run.
void Launcher::announce_proxy(const std::string& address) {
  const net::JoinToken key{address, job_.token};
  const std::string outside = options_.outside ? options_.outside(key) : "";
  if (const Status written = write_join_token(keeper_.folder(), key, outside); !written) {
    notice(to_string(written.error()));
  }
  keeper_.hold(keeper_.folder().join_token());
  if (options_.on_proxy && term_ == 0) {
    if (const Status told = options_.on_proxy(key); !told) abort(told.error());
  }
  if (job_.proxy != kLocalProxy)
    job_.proxy = address;  // The next coordinator must listen there too.
}

void Launcher::handle_metrics(core::RunStats stats) {
  stats_ = std::move(stats);
  trains_again_ |= stats_.training;
  if (stats_.training && !setup_seconds_) {
    const Duration since_start = stats_.now - stats_.started;
    setup_seconds_ = to_seconds(Clock::now() - options_.began - since_start);
  }
  end_frozen_servers();
  start_replicas();
  if (moves_to_ && stats_.checkpoints.written > checkpoints_then_) move_shards();
}

void Launcher::handle_time() {
  const auto now = Clock::now();
  if (options_.guard != 0 && getppid() != options_.guard) over_ = hurry_ = true;
  if (over_) return;
  end_frozen_coordinator();
  end_servers_that_hand_over();
  for (auto& [node, its] : restarts_) {
    if ((stopping_ && node != kCoordinator) || (node == kCoordinator && is_being_saved())) continue;
    if (!its.is_due(now)) continue;
    const Status started = start(node);
    if (!started && node == kCoordinator) abort(started.error());
    if (!started) {
      notice(cat(to_string(node), " cannot be started again: ", to_string(started.error())));
      send({.died = core::ProcessDied{node, 0, 0, started.error().what, false}});
    }
    write_process_list();
  }
  // If a replica is frozen, the run goes on from a checkpoint.
  for (const Member& member : members_) {
    const bool is_late = member.takes_over && now - *member.takes_over > kTakeOver;
    if (is_late && !member.ended) kill(member.child.pid, SIGKILL);
  }
  if (steps_down_for_ && !stopping_ && now >= steps_down_at_) {
    stop(ExitCode::Terminated, "another machine leads this run by now");
    leader_ = steps_down_for_;
  }
  if (now - logs_looked_at_ >= kLookAtLogs) {
    logs_looked_at_ = now;
    reconcile_with_former_run();
    for (const Member& member : members_) {
      log_lines_left_out_ += shorten(member.log);
    }
  }
  if (!deadline_ || now < *deadline_) return;
  if (!is_asked_to_stop()) {
    abort(
        {Code::DeadlineExceeded,
         cat("the coordinator did not start within ", options_.config.cluster.start_timeout, " s"),
         cat("its log is ", members_.front().log)});
  }
  over_ = hurry_ = true;
}

void Launcher::reconcile_with_former_run() {
  if (!options_.former || has_reconciled_ || stopping_ || stats_.phase != core::Phase::Training)
    return;
  const Reconciliation outcome =
      reconcile(*options_.former, stats_.samples.applied, stats_.samples.before);
  has_reconciled_ = outcome != Reconciliation::Nobody;
  if (outcome == Reconciliation::ItLeads) {
    stop(ExitCode::Terminated,
         cat("the run's first machine is back, and has trained more. The last ",
             stats_.samples.applied - stats_.samples.before, " batches here do not count"));
  } else if (outcome == Reconciliation::ItStepsDown) {
    notice("the run's first machine is back, and follows this one from now on");
  }
}

// ---- the end ----

Member& Launcher::coordinator() {
  return *std::ranges::find(members_.rbegin(), members_.rend(), kCoordinator, &Member::node);
}

void Launcher::send(const Command& command) { runtime::send(coordinator(), to_line(command)); }

void Launcher::stop(ExitCode exit_code, const std::string& why) {
  const auto now = Clock::now();
  const bool is_asked = is_stop_request(exit_code);
  if (over_) {  // Only the script's own work is left.
    const bool is_new = !is_asked_to_stop() || exit_code == ExitCode::Interrupted;
    hurry_ |= is_asked && is_new && now - stopping_since_ > kSameSignal;
    return;
  }
  if (stopping_ && (is_asked_to_stop() || !is_asked)) {
    // A second Ctrl+C ends the run at once. A repeated SIGTERM of a service manager does not.
    if (exit_code != ExitCode::Interrupted || now - stopping_since_ <= kSameSignal) return;
    send({.stop = core::StopRequested{ExitCode::Interrupted,
                                      why}});  // The coordinator tells the other machines.
    over_ = hurry_ = true;
    return;
  }
  stopping_ = {exit_code, why};
  stopping_since_ = now;
  if (exit_code != ExitCode::Ok) {
    deadline_ = now + seconds_of(options_.config.run.save_timeout) + 10s;
    notice(cat(
        "stopping: ", why,
        setup_seconds_ ? "; saving the model (Ctrl+C once more: end at once, without it)" : ""));
  }
  send({.stop = stopping_});
}

// Ends the run without saving the model.
void Launcher::abort(Error error) {
  if (!over_) error_ = std::move(error);
  over_ = true;
}

Error Launcher::lost(const Member& member) const {
  std::string what = cat(to_string(member.node), " on this host (pid ", member.child.pid,
                         ") is lost: ", explainer_.how_it_ended(member));
  if (member.node.role == Role::Server) what += "; no run goes on without the shard it held";
  return {Code::Unavailable, std::move(what), cat("its log is ", member.log)};
}

// Derives the run's error from the way in which the coordinator ended.
Error Launcher::failure(const Ending& ended) {
  const Member& coordinator = this->coordinator();
  if (server_lost_ && ended.exit_code == to_int(ExitCode::Failed)) return *server_lost_;
  if (!coordinator.stop_reason) return lost(coordinator);
  const Code code = ended.exit_code == to_int(ExitCode::BadData)   ? Code::Corruption
                    : ended.exit_code == to_int(ExitCode::Refused) ? Code::Refused
                                                                   : Code::Unavailable;
  return {code, coordinator.stop_reason->why,
          cat("the logs are in ", (keeper_.folder().path / "logs").string())};
}

std::string Launcher::why_no_model() const {
  if (!setup_seconds_) return "training had not begun";
  if (server_lost_) return "a server is lost with its part of it";
  if (hurry_) return "the run was ended before it was saved";
  return "the coordinator ended before it was saved";
}

// The run may last long after it has saved, and somebody may delete its folder meanwhile.
void Launcher::hold_the_model() {
  if (saved_.model.empty() || !saved_.elsewhere.empty()) return;
  for (const char* const part : store::kCheckpointParts) {
    keeper_.hold((keeper_.folder().checkpoints() / saved_.model).replace_extension(part));
  }
}

// The disk decides what is saved, because a coordinator may end between writing and saying so.
void Launcher::look_for_the_model() {
  keeper_.restore();
  if (const std::string news = keeper_.watch(); !news.empty()) notice(news);
  if (!saved_.elsewhere.empty()) return;
  const std::filesystem::path checkpoints = keeper_.folder().checkpoints();
  std::error_code error;
  if (!saved_.model.empty() && std::filesystem::exists(checkpoints / saved_.model, error)) return;
  if (!std::exchange(saved_.model, {}).empty()) {
    saved_.problem = "somebody has deleted its file";
    if (saved_.is_complete && !error_) error_ = {Code::Refused, "the saved model was deleted"};
  }
  const std::string newest = store::newest_checkpoint(checkpoints);
  const bool is_last = newest == "final" || newest == "last";
  if (!newest.empty()) (is_last ? saved_.model : saved_.older) = newest + ".safetensors";
  saved_.is_complete = newest == "final";
  if (saved_.problem.empty()) saved_.problem = why_no_model();
}

LaunchResult Launcher::result() {
  saved_.left_out["logs"] = log_lines_left_out_;
  LaunchResult result{.stats = std::move(stats_),
                      .setup_seconds = setup_seconds_,
                      .saved = std::move(saved_),
                      .folder = {keeper_.folder().path},
                      .servers = job_.backend == Backend::Policy ? server_count_ : 0,
                      .status = parse_frame(frame_).value_or(report::Frame{}).status};
  constexpr Ending kUnknown{-1, 0};  // The coordinator never started, or was ended with all others.
  const Ending ended = members_.empty() ? kUnknown : coordinator().ended.value_or(kUnknown);
  const bool is_asked = is_asked_to_stop();
  const bool is_final = result.saved.is_complete && ended.signal != 0 && !is_asked;
  const bool complete = is_final || (ended.exit_code == 0 && ended.signal == 0);
  if (complete && !error_) return result;  // A later stop request changes nothing.
  const bool is_stopped =
      !error_ && ended.exit_code == to_int(ExitCode::Terminated);  // `paceline stop` has ended it.
  if (is_stopped || is_asked) {
    result.exit_code = is_stopped ? ExitCode::Terminated : stopping_->exit_code;
    result.leader = leader_;
    return result;
  }
  const bool is_known = ended.exit_code != kUnknown.exit_code;
  if (!error_ && !is_known) error_ = {Code::Unavailable, "somebody has ended the run's launcher"};
  result.error = error_ ? *error_ : failure(ended);
  result.exit_code = !error_ && ended.exit_code == to_int(ExitCode::Bug)
                         ? ExitCode::Bug
                         : exit_code_of(*result.error);
  return result;
}

LaunchResult launch(const LaunchOptions& options) { return Launcher(options).run(); }

}  // namespace paceline::runtime
