#include "paceline/runtime/joiner.h"

#include <algorithm>
#include <chrono>
#include <csignal>
#include <deque>
#include <filesystem>
#include <map>
#include <optional>
#include <utility>

#include <poll.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/core/run_stats.h"
#include "paceline/report/summary.h"
#include "paceline/runtime/member.h"
#include "paceline/store/checkpoint.h"
#include "paceline/store/folder_keeper.h"

namespace paceline::runtime {
namespace {

using Clock = std::chrono::steady_clock;
using namespace std::chrono_literals;

constexpr int kTickMs = 200;
constexpr auto kScriptGrace = 10s;  // A script has this long after its worker has left the run.
constexpr auto kNotAgain = 2s;      // The follower pauses this long after an unanswered request.
constexpr auto kWriting = 2min;     // A worker has this long to write the last merged model.
constexpr auto kAlone = 12h;        // A follower without workers waits this long for the leader.

bool has_run_failed(const core::StopRequested& stop) {
  return stop.run_exit_code && is_failure(*stop.run_exit_code);
}

class Joiner {
 public:
  explicit Joiner(const JoinOptions& options)
      : options_(options),
        keeper_(options.folder),
        standby_(proxy(), options.admission.first, options.config.cluster.workers,
                 keeper_.folder().through_link().checkpoints(),
                 HostTimes(options.config.cluster.host_timeout)) {
    keeper_.hold(options.folder.join_token());
  }

  store::RunFolder folder() const { return {keeper_.folder().path}; }

  JoinResult run() {
    auto signals = become_launcher();
    if (signals) {
      signals_ = std::move(*signals);
      for (std::uint32_t i = 0; i < options_.config.cluster.workers && !problem_; ++i) start(i);
    } else {
      problem_ = signals.error();
    }
    const Duration patience = from_seconds(options_.config.cluster.server_timeout);
    while (!problem_ && !is_over()) {
      wait_and_handle();
      const bool is_cut_off = !deadline_ && end_ == Standby::End::None;
      if (is_cut_off && standby_.silence() > patience) be_alone();
    }
    if (is_alone_ && end_ == Standby::End::None && !is_orphan()) {
      options_.on_notice("the run has not answered for twelve hours: this machine gives up");
    }
    if (end_ != Standby::End::None) await_the_model("another machine leads the run from now on");
    standby_.say_goodbye();
    end_descendants(0s);
    // A host that was not in the run yet cannot tell whether the run is over.
    adopt_the_model();
    if (end_ == Standby::End::Leads && standby_.is_refused() && !was_in_the_run_)
      note_that_the_run_is_gone();
    if (problem_) {
      options_.on_notice(to_string(*problem_));
      return {exit_code_of(*problem_)};
    }
    if (leaving_ != ExitCode::Ok) return {leaving_};
    if (std::ranges::any_of(members_, [](const Member& each) { return !!each.expelled; })) {
      return {ExitCode::Failed};
    }
    if (end_ != Standby::End::None) {
      const net::JoinToken& leader = standby_.leader();
      return {ExitCode::Failed, end_, leader.address.empty() ? proxy() : leader};
    }
    if (const std::string why = failure(); !why.empty()) {
      options_.on_notice(cat("the run has failed: ", why));
      return {ExitCode::Failed};
    }
    const auto is_good = [](const Member& member) {
      return member.ended_well() ||
             (member.stop_reason && member.stop_reason->exit_code == ExitCode::Ok);
    };
    const bool is_complete = has_ended_ || std::ranges::any_of(members_, is_good);
    return {is_complete ? ExitCode::Ok : ExitCode::Failed};
  }

 private:
  // Returns why the run has failed, or nothing. Both the workers and the standby may have heard it.
  std::string failure() const {
    for (const Member& member : members_) {
      if (member.stop_reason && has_run_failed(*member.stop_reason)) return member.stop_reason->why;
    }
    return standby_.failure();
  }

  void start(std::uint32_t local) {
    const NodeId node = worker_node({options_.admission.first + local});
    const ProcessSpec process =
        worker_process(options_.config, keeper_.folder(), node, local, options_.admission.size);
    Job job = options_.admission.job;
    job.folder = store::absolute_path(keeper_.folder().path);
    job.link = keeper_.folder().link;
    job.epoch = Clock::now().time_since_epoch() / 1ns;
    auto member = start_member(node, process, job);
    if (member) {
      members_.push_back(std::move(*member));
    } else {
      problem_ = member.error();
    }
  }

  // Waits until this host's first worker has written the last merged model.
  void await_the_model(const std::string& why) {
    end_workers(ExitCode::Failed, why, true);
    const auto is_under_way = [&] {
      const bool works = std::ranges::any_of(members_, [&](const Member& member) {
        return member.node.index == options_.admission.first && !member.stop_reason &&
               !member.ended;
      });
      return works && !is_orphan() && Clock::now() < *deadline_;
    };
    while (is_under_way()) wait_and_handle();
  }

  // This host is cut off from most of the run's machines. It saves its model, waits, and joins
  // again.
  void be_alone() {
    options_.on_notice(cat("the run cannot be reached. This machine waits until ", proxy().address,
                           " answers, and then joins again. If the other machines are lost, press "
                           "Ctrl+C, and then `paceline run --open --resume latest SCRIPT`"));
    await_the_model("the run cannot be reached");
    end_descendants(0s);
    adopt_the_model();
    members_.clear();
    restarts_.clear();
    is_alone_ = leaving_ == ExitCode::Ok;
    deadline_ = Clock::now() + kAlone;
  }

  void adopt_the_model() {
    was_in_the_run_ |= std::filesystem::exists(keeper_.folder().cached_model());
    const auto adopted =
        store::adopt_cached_model(keeper_.folder().cached_model(), keeper_.folder().checkpoints());
    if (!adopted) {
      options_.on_notice(to_string(adopted.error()));
    } else if (!adopted->empty() && end_ == Standby::End::None) {
      options_.on_notice(cat("the last merged model is in ", adopted->string()));
    }
  }

  bool is_orphan() const { return options_.guard != 0 && getppid() != options_.guard; }

  bool is_over() const {
    const bool is_late = deadline_ && Clock::now() >= *deadline_;
    const auto has_ended = [](const Member& member) { return !!member.ended; };
    return is_late || is_orphan() || end_ != Standby::End::None ||
           (!is_alone_ && !returns() && std::ranges::all_of(members_, has_ended));
  }

  // Returns true if a dead worker will restart soon.
  bool returns() const {
    return std::ranges::any_of(restarts_, [](const auto& its) { return its.second.is_waiting(); });
  }

  void wait_and_handle() {
    std::vector<pollfd> wanted{{signals_.get(), POLLIN, 0}};
    for (const Member& member : members_) {
      if (!member.lines.closed()) wanted.push_back({member.child.out.get(), POLLIN, 0});
    }
    poll(wanted.data(), wanted.size(), kTickMs);
    if (const std::string news = keeper_.watch(); !news.empty()) options_.on_notice(news);
    signalfd_siginfo info{};
    while (read(signals_.get(), &info, sizeof info) == sizeof info) {
      if (info.ssi_signo != SIGCHLD)
        leave(info.ssi_signo == SIGINT ? ExitCode::Interrupted : ExitCode::Terminated);
    }
    for (Member& member : members_) listen(member);
    look_for_the_run();
    for (auto& [local, its] : restarts_) {
      if (its.is_due(Clock::now()) && !deadline_) start(local);
    }
    while (const auto ended = reap()) {
      const auto member = std::ranges::find_if(members_, [&](const Member& each) {
        return !each.ended && each.child.pid == ended->pid;
      });
      if (member == members_.end()) continue;
      listen(*member);
      if (!member->end(ended->how)) continue;
      explainer_.note_memory_kill(*member);
      const bool is_wanted = !has_ended_them_ && end_ == Standby::End::None;
      if (is_wanted && member->expelled) {  // The run knows why, and must not wait for it.
        (void)report_death(proxy(), {member->node, 0, 0, "the run has refused it", false});
      } else if (!member->ended_well() && !member->has_left() && is_wanted) {
        report_ending(*member);
      }
    }
  }

  void listen(Member& member) {
    for (const std::string& line : member.lines.read()) {
      auto event = parse_event(line);
      if (event && event->failed)
        member.stop_reason = {exit_code_of(*event->failed), to_string(*event->failed)};
      if (event && event->notice) options_.on_notice(*event->notice);
      if (event && event->expelled && !std::exchange(member.expelled, event->expelled)) {
        options_.on_notice(cat("the run refuses ", to_string(member.node), ": ", *member.expelled));
      }
      if (event) member.note(*event);
      if (event && event->out_of_memory) member.out_of_memory = event->out_of_memory;
      if (!event || !event->stopped) continue;
      if (!member.has_thrown || has_run_failed(*event->stopped))
        member.stop_reason = event->stopped;
    }
    const auto has_left = [](const Member& each) { return each.stop_reason || each.ended; };
    if (returns() || !std::ranges::all_of(members_, has_left)) return;
    const auto soon = Clock::now() + kScriptGrace;
    deadline_ = std::min(deadline_.value_or(soon), soon);
  }

  // A script that has failed before it joined the run would fail again.
  void report_ending(const Member& member) {
    const std::uint32_t local = member.node.index - options_.admission.first;
    // After a lack of memory the next process takes fewer samples, so that is no crash.
    const Ending ending = member.out_of_memory ? Ending{0, SIGKILL} : *member.ended;
    const bool returns = !deadline_ && (member.ended->signal != 0 || member.has_thrown) &&
                         restarts_.try_emplace(local, options_.config.cluster.restarts)
                             .first->second.ended(ending, Clock::now());
    const std::string how = explainer_.how_it_ended(member);
    options_.on_notice(
        cat(to_string(member.node), " is lost: ", how, returns ? "; it is started again" : ""));
    if (Clock::now() < next_death_report_) return;
    const Status told =
        report_death(proxy(), {member.node, member.ended->exit_code, member.ended->signal, how,
                               returns, member.out_of_memory});
    if (!told) next_death_report_ = Clock::now() + kNotAgain;
  }

  net::JoinToken proxy() const {
    return {options_.admission.job.proxy, options_.admission.job.token};
  }

  // Workers wait for minutes for the first machine. If it is lost, the others go on without it.
  void look_for_the_run() {
    if (deadline_ && !is_alone_) return standby_.say_goodbye();
    end_ = standby_.step();
    const bool is_silent = standby_.silence() > from_seconds(options_.config.cluster.host_timeout);
    if (is_silent != std::exchange(is_silent_, is_silent)) {
      options_.on_notice(cat("the run's first machine at ", proxy().address,
                             is_silent ? " does not answer" : " answers again"));
    }
    if (is_alone_ && !is_silent && end_ == Standby::End::None) end_ = Standby::End::Moves;
    if (end_ != Standby::End::Over) return;
    note_that_the_run_is_gone();
    end_workers(ExitCode::Failed, "the run is gone", true);
  }

  void note_that_the_run_is_gone() {
    end_ = Standby::End::None;
    has_ended_ = standby_.ends();
    if (!has_ended_) options_.on_notice("the run is gone from its first machine");
  }

  void end_workers(ExitCode exit_code, const std::string& why, bool saves_cache = false) {
    is_alone_ = false;
    has_ended_them_ = true;
    deadline_ = Clock::now() + (saves_cache ? Clock::duration(kWriting) : kScriptGrace);
    for (const Member& member : members_) {
      send(member, to_line(Command{.stop = core::StopRequested{
                                       exit_code, why, leaving_ != ExitCode::Ok, saves_cache}}));
    }
  }

  void leave(ExitCode exit_code) {
    const auto now = Clock::now();
    if (leaving_ != ExitCode::Ok) {
      if (now - left_ > 500ms) deadline_ = now;  // A second signal ends the workers at once.
      return;
    }
    leaving_ = exit_code;
    left_ = now;
    options_.on_notice("this machine leaves the run; the others go on");
    end_workers(exit_code, "this machine leaves");
  }

  const JoinOptions& options_;
  store::FolderKeeper keeper_;
  EndExplainer explainer_;
  Fd signals_;
  std::deque<Member> members_;
  std::map<std::uint32_t, Restarts> restarts_;  // The key is the worker's number on this host.
  bool has_ended_them_ = false;                 // The workers were told to end.
  std::optional<Error> problem_;
  std::optional<Clock::time_point> deadline_;
  Clock::time_point next_death_report_;  // No death is reported before this time.
  Standby standby_;
  Standby::End end_ = Standby::End::None;
  bool was_in_the_run_ = false;      // A worker of this host has had the merged model.
  bool has_ended_ = false;           // The run ended normally before this host's workers knew.
  bool is_silent_ = false;           // The leader does not answer.
  bool is_alone_ = false;            // This host waits for the leader without workers.
  ExitCode leaving_ = ExitCode::Ok;  // A signal sets it.
  Clock::time_point left_;
};

}  // namespace

JoinResult join(const JoinOptions& options) {
  Joiner joiner(options);
  JoinResult result = joiner.run();
  result.folder = joiner.folder();
  return result;
}

}  // namespace paceline::runtime
