#include "paceline/runtime/host/host.h"

#include <csignal>
#include <filesystem>
#include <fstream>
#include <string>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <poll.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/os/process.h"
#include "paceline/runtime/job.h"

// Shell scripts stand in for the programs, so these tests see only what a host does with processes.
namespace paceline::runtime {
namespace host_test {

namespace fs = std::filesystem;
using testing::HasSubstr;
using testing::Not;

constexpr int kLongMs = 60'000;  // far above what anything takes

// ---- what the scripts of a coordinator say

std::string send(const Event& event) { return cat("echo '", to_line(event), "'\n"); }
// Goes on with `then` once training has begun.
std::string trains(const std::string& then) {
  core::RunStats stats;
  stats.phase = core::Phase::Training;
  stats.training = true;
  return cat(send(cluster::Listening{}),
             send(cluster::Stats{std::make_shared<core::RunStats>(stats)}),
             send(Notice{"training"}), then, "\n");
}
std::string await_stop() {
  const std::size_t kind = cluster::Command(core::StopRequested{}).index();
  return cat("while read line; do case \"$line\" in '[0,[", kind, ",'*) break;; esac; done\n");
}
// Saves its model when it is told to stop.
std::string saves_when_told() {
  return trains(cat(await_stop(), "touch \"$2/checkpoints/last.safetensors\"\n",
                    send(store::SavedFiles{.model = "last.safetensors"}), "exit 130"));
}

class HostTest : public testing::Test {
 protected:
  HostTest() {
    // In the background of a shell they are ignored.
    for (const int number : {SIGHUP, SIGINT, SIGTERM}) std::signal(number, SIG_DFL);
    std::string pattern = testing::TempDir() + "host-XXXXXX";
    root_ = mkdtemp(pattern.data());
    options_.config.train.samples = 10;
    options_.config.run.dir = root_ / "runs";
    options_.config.cluster.workers = 1;
    options_.config.cluster.servers = 1;
    options_.folder = store::make_run_folder(options_.config, {}).value();
    options_.paceline = root_ / "paceline";
    options_.config.model.program = root_ / "worker";
    server(send(cluster::Listening{}) + "cat >/dev/null");
    worker("cat >/dev/null");
  }
  ~HostTest() override {
    std::error_code error;
    fs::remove_all(root_, error);
  }

  void program(const std::string& name, const std::string& script) {
    std::ofstream(root_ / name) << "#!/bin/sh\n" << script << "\n";
    fs::permissions(root_ / name, fs::perms::owner_all);
  }
  void coordinate(const std::string& script) {
    coordinator_ = script;
    program("paceline", cat("if [ $1 = server ]; then\n", server_, "\nelse\n", script, "\nfi"));
  }
  void server(const std::string& script) {
    server_ = script;
    coordinate(coordinator_);
  }
  // The evaluator is the same program.
  void worker(const std::string& script) { program("worker", script); }

  // In a process of its own, as it takes signals and children over. Gives what it says: its result
  // and the notices.
  struct Run {
    pid_t pid = 0;
    os::Fd out;
    std::string said = {};
    bool closed = false;  // no process of the run is left: each would hold the pipe open
    // Reads on until it has said that. False: it ended before.
    bool wait_for(const std::string& text) {
      while (said.find(text) == std::string::npos) {
        char chunk[4096];
        pollfd ready{out.get(), POLLIN, 0};
        if (poll(&ready, 1, kLongMs) != 1) return false;
        const ssize_t n = read(out.get(), chunk, sizeof chunk);
        closed = n <= 0;
        if (closed) return false;
        said.append(chunk, static_cast<std::size_t>(n));
      }
      return true;
    }
    pid_t agent() const { return std::stoi(said); }  // It says its pid first.
    int end() {
      wait_for("\n never said \n");
      EXPECT_TRUE(closed) << "a process is left; said: " << said;
      int status = 0;
      waitpid(pid, &status, 0);
      return WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status);
    }
  };
  Run start(bool with_supervisor = false) {
    int ends[2];
    EXPECT_EQ(pipe(ends), 0);  // not close-on-exec: all that the run starts gets it too
    std::fflush(nullptr);
    const pid_t pid = fork();
    if (pid == 0) {
      close(ends[0]);
      const auto launch_here = [&](pid_t supervisor) {
        const auto say_it = [&](const std::string& text) {
          (void)!write(ends[1], text.data(), text.size());
        };
        options_.supervisor = supervisor;
        options_.began = std::chrono::steady_clock::now();
        options_.on_notice = [&](const std::string& text, core::Topic) { say_it(text + "\n"); };
        say_it(cat(getpid(), "\n"));
        const HostResult result = run_host(options_);
        say_it(cat("model '", result.saved.model, "' '", result.saved.problem, "'\n"));
        if (result.error) say_it(cat("error ", to_string(*result.error), "\n"));
        return to_int(result.exit_code);
      };
      _exit(with_supervisor ? os::supervised(launch_here) : launch_here(0));
    }
    close(ends[1]);
    return {pid, os::Fd(ends[0])};
  }

  fs::path root_;
  HostOptions options_;
  std::string coordinator_ = "exit 1";
  std::string server_;
};

TEST_F(HostTest, CtrlCEndsTheRunOnceTheModelIsSaved) {
  coordinate(saves_when_told());
  Run run = start();
  ASSERT_TRUE(run.wait_for("training"));
  kill(run.pid, SIGINT);
  EXPECT_EQ(run.end(), 130);
  EXPECT_THAT(run.said, HasSubstr("saving the model"));
  EXPECT_THAT(run.said, HasSubstr("model 'last.safetensors' ''"));
}

TEST_F(HostTest, ASecondCtrlCEndsItAtOnce) {
  coordinate(trains("exec sleep 100"));
  Run run = start();
  ASSERT_TRUE(run.wait_for("training"));
  kill(run.pid, SIGINT);
  ASSERT_TRUE(run.wait_for("at once, without it)\n"));
  pollfd more{run.out.get(), POLLIN, 0};
  while (poll(&more, 1, 50) == 0) kill(run.pid, SIGINT);
  EXPECT_EQ(run.end(), 130);
  EXPECT_THAT(run.said, HasSubstr("model '' 'the run was ended before it was saved'"));
}

// nohup ignores SIGHUP for what it starts, a shell SIGINT for what runs in its background.
TEST_F(HostTest, SignalsThatWereIgnoredAtTheStartStayIgnored) {
  coordinate(trains(cat("while [ ! -e ", (root_ / "go").string(), " ]; do sleep 0.01; done")));
  for (const int number : {SIGHUP, SIGINT, SIGTERM}) std::signal(number, SIG_IGN);
  Run run = start();
  for (const int number : {SIGHUP, SIGINT, SIGTERM}) std::signal(number, SIG_DFL);
  ASSERT_TRUE(run.wait_for("training"));
  for (const int number : {SIGHUP, SIGINT, SIGTERM}) kill(run.pid, number);
  std::ofstream(root_ / "go") << "on";
  EXPECT_EQ(run.end(), 0);
  EXPECT_THAT(run.said, Not(HasSubstr("stopping")));
}

TEST_F(HostTest, AClosingTerminalReachesAllAndOnlyTheHostMinds) {
  coordinate(saves_when_told());
  Run run = start(true);
  setpgid(run.pid, run.pid);
  ASSERT_TRUE(run.wait_for("training"));
  for (const pid_t pid : {run.pid, run.agent()}) kill(pid, SIGHUP);
  EXPECT_EQ(run.end(), 143);
  EXPECT_THAT(run.said, HasSubstr("model 'last.safetensors'"));
}

// A worker's data loaders, and whatever else it starts. Should a bug leave it, it ends by itself.
const std::string kStartsADaemon =
    "setsid -f sh -c 'trap \"\" TERM; exec sleep 100'\necho up\ncat >/dev/null";

TEST_F(HostTest, HelpersOfAWorkerEndWithTheRun) {
  worker(kStartsADaemon);
  coordinate(trains("while ! grep -q up " + options_.folder.log(worker_node({0})).string() +
                    "; do sleep 0.01; done"));
  Run run = start();
  EXPECT_EQ(run.end(), 0);
}

TEST_F(HostTest, NobodyIsLeftWhenTheHostOrItsSupervisorIsKilled) {
  worker(kStartsADaemon);
  coordinate(cat("head -n 1 >", (root_ / "job").string(), "\n", saves_when_told()));
  for (const bool kill_the_supervisor : {false, true}) {
    Run run = start(true);
    ASSERT_TRUE(run.wait_for("training"));
    const fs::path log = options_.folder.log(worker_node({0}));
    while (store::read_file(log).value_or("").find("up") == std::string::npos) poll(nullptr, 0, 10);
    fs::remove(log);
    const fs::path sockets = parse_job(store::read_file(root_ / "job").value())->sockets;
    EXPECT_EQ(fs::status(sockets).permissions(), fs::perms::owner_all);
    kill(kill_the_supervisor ? run.pid : run.agent(), SIGKILL);
    EXPECT_EQ(run.end(), kill_the_supervisor ? -SIGKILL : 4);  // and all have let go of the pipe
    EXPECT_FALSE(fs::exists(sockets));
  }
}

TEST_F(HostTest, AnEvaluatorThatDiedIsStartedAgain) {
  const std::string once = (root_ / "once").string();
  const std::string twice = (root_ / "twice").string();
  worker(cat("if [ $2 = --evaluate ]; then\n  if [ -e ", once, " ]; then touch ", twice,
             "; else touch ", once, "; exit 7; fi\nfi\ncat >/dev/null"));
  coordinate(trains(cat("grep -m1 'exit code 7' >", (root_ / "died").string(), "\nwhile [ ! -e ",
                        twice, " ]; do sleep 0.01; done")));
  Run run = start();
  EXPECT_EQ(run.end(), 0);
  EXPECT_THAT(run.said, HasSubstr("evaluator is lost: exit code 7; restarting it"));
  const auto command = parse_command(store::read_file(root_ / "died").value());
  const auto& died = std::get<core::ProcessDied>(std::get<cluster::Command>(command.value()));
  EXPECT_EQ(died.node, kEvaluator);
  EXPECT_TRUE(died.returns);
}

TEST_F(HostTest, TooFewOpenFilesAreNamedWithTheNumberNeeded) {
  options_.config.cluster.workers = 16;
  coordinate("exit 1");
  rlimit before{};
  getrlimit(RLIMIT_NOFILE, &before);
  // Only a child may lower its own for good.
  const pid_t pid = fork();
  if (pid == 0) {
    const rlimit low{32, 32};
    setrlimit(RLIMIT_NOFILE, &low);
    const HostResult result = run_host(options_);
    const std::string text = result.error ? to_string(*result.error) : "";
    _exit(text.find("needs 102 open files") != text.npos && text.find("limit is 32") != text.npos
              ? to_int(result.exit_code)
              : 99);
  }
  int status = 0;
  waitpid(pid, &status, 0);
  EXPECT_EQ(WEXITSTATUS(status), 5);
}

// A service manager may repeat SIGTERM: it is in no hurry.
TEST_F(HostTest, SigtermLeavesTheModelTime) {
  coordinate(trains(cat(await_stop(), "sleep 3\n", "touch \"$2/checkpoints/last.safetensors\"\n",
                        send(store::SavedFiles{.model = "last.safetensors"}), "exit 143")));
  Run run = start();
  ASSERT_TRUE(run.wait_for("training"));
  kill(run.pid, SIGTERM);
  ASSERT_TRUE(run.wait_for("saving the model"));
  kill(run.pid, SIGTERM);
  EXPECT_EQ(run.end(), 143);
  EXPECT_THAT(run.said, HasSubstr("model 'last.safetensors' ''"));
  EXPECT_THAT(run.said, testing::Not(HasSubstr("once more")));
}

}  // namespace host_test
}  // namespace paceline::runtime
