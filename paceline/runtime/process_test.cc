#include "paceline/os/process.h"

#include <algorithm>
#include <cmath>
#include <csignal>
#include <cstdio>
#include <future>
#include <string>
#include <vector>

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <nlohmann/json.hpp>
#include <poll.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/runtime/compute.h"
#include "paceline/runtime/job.h"
#include "paceline/store/line_file.h"
#include "paceline/store/run_folder.h"

namespace paceline::runtime {
namespace process_test {

using namespace os;
using ::testing::ElementsAre;

constexpr int kLongMs = 60'000;

ProcessSpec shell(const std::string& script) { return {"/bin/sh", {"-c", script}, "/dev/null"}; }

// All it says until it ends.
std::vector<std::string> lines_of(Child& child) {
  LineReader reader(child.out.get());
  std::vector<std::string> lines;
  while (!reader.closed()) {
    pollfd out{child.out.get(), POLLIN, 0};
    if (poll(&out, 1, kLongMs) <= 0) break;
    for (std::string& line : reader.read()) lines.push_back(std::move(line));
  }
  return lines;
}

// What it says first; it goes on.
std::string first_line_of(Child& child) {
  LineReader reader(child.out.get());
  while (!reader.closed()) {
    pollfd out{child.out.get(), POLLIN, 0};
    if (poll(&out, 1, kLongMs) <= 0) break;
    const auto lines = reader.read();
    if (!lines.empty()) return lines.front();
  }
  return "";
}

Ending ending_of(Child& child) {
  lines_of(child);  // its output is closed: it is about to be gone
  siginfo_t info{};
  waitid(P_PID, static_cast<id_t>(child.pid), &info, WEXITED | WNOWAIT);
  while (const auto ended = reap()) {
    if (ended->pid == child.pid) return ended->how;
  }
  return {-1, -1};
}

TEST(Child, TellsHowItEnded) {
  auto done = Child::start(shell("exit 7"));
  ASSERT_TRUE(done);
  EXPECT_EQ(ending_of(*done).exit_code, 7);
  auto killed = Child::start(shell("kill -9 $$"));
  ASSERT_TRUE(killed);
  EXPECT_EQ(ending_of(*killed).signal, SIGKILL);
  EXPECT_EQ(signal_name(SIGKILL), "SIGKILL");
}

TEST(Child, SpeaksInLinesAndHearsOurs) {
  auto child = Child::start(shell("echo ready; read word; echo heard $word; printf 'half'"));
  ASSERT_TRUE(child);
  EXPECT_EQ(first_line_of(*child), "ready");  // while it waits for us
  EXPECT_TRUE(write_line(child->in.get(), "hello", kLongMs));
  EXPECT_THAT(lines_of(*child), ElementsAre("heard hello"));
}

TEST(Child, IgnoresCtrlCAndTheEndOfTheTerminal) {
  // A program in the background of a shell inherits ignored signals. Undo that here.
  const auto interrupt = signal(SIGINT, SIG_DFL);
  const auto hangup = signal(SIGHUP, SIG_DFL);
  auto child = Child::start(shell("kill -INT $$; kill -HUP $$; echo alive"));
  signal(SIGINT, interrupt);
  signal(SIGHUP, hangup);
  ASSERT_TRUE(child);
  EXPECT_THAT(lines_of(*child), ElementsAre("alive"));
}

// The gateway's thread may have accepted a link just before the agent starts a child.
TEST(Child, InheritsFilesButKeepsNoLinkOpen) {
  std::vector<Fd> files(300);  // The child must list its descriptors in several calls.
  for (Fd& file : files) file = Fd(open("/dev/null", O_RDONLY));
  int ends[2];
  ASSERT_EQ(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
  const Fd peer(ends[1]);
  auto child = Child::start(shell(cat("readlink /dev/fd/", files.back().get(), "; read word")));
  ASSERT_TRUE(child);
  EXPECT_EQ(first_line_of(*child), "/dev/null");
  close(ends[0]);
  char byte = 0;
  EXPECT_EQ(recv(peer.get(), &byte, 1, MSG_DONTWAIT), 0) << "the link is still open";
}

TEST(Child, OfAMissingProgramSaysSoInItsLog) {
  auto child = Child::start({"/nonexistent/paceline-worker", {}, "/dev/null"});
  ASSERT_TRUE(child);
  EXPECT_EQ(ending_of(*child).exit_code, 127);
}

TEST(Child, DiesWithItsParentEvenIfThatOneIsKilled) {
  int pipe_ends[2];
  ASSERT_EQ(pipe(pipe_ends), 0);
  const pid_t parent = fork();
  if (parent == 0) {  // starts a child that holds the pipe open for ever, and is killed
    auto child = Child::start(shell("echo up; exec sleep 1000"));
    if (!child || first_line_of(*child) != "up") _exit(1);
    // The child has our end of the pipe too (it is not close-on-exec): it is open while it lives.
    ::kill(getpid(), SIGKILL);
  }
  close(pipe_ends[1]);
  int status = 0;
  waitpid(parent, &status, 0);
  EXPECT_TRUE(WIFSIGNALED(status));
  pollfd end{pipe_ends[0], POLLIN, 0};
  EXPECT_EQ(poll(&end, 1, kLongMs), 1) << "the child outlived its parent";
  close(pipe_ends[0]);
}

TEST(LineReader, TakesALineApartFromHowItArrives) {
  int ends[2];
  ASSERT_EQ(pipe2(ends, O_NONBLOCK), 0);
  LineReader reader(ends[0]);
  EXPECT_TRUE(reader.read().empty());
  EXPECT_EQ(write(ends[1], "a\nb", 3), 3);
  EXPECT_THAT(reader.read(), ElementsAre("a"));
  EXPECT_EQ(write(ends[1], "c\n\n", 3), 3);
  EXPECT_THAT(reader.read(), ElementsAre("bc", ""));
  EXPECT_FALSE(reader.closed());
  close(ends[1]);
  EXPECT_TRUE(reader.read().empty());
  EXPECT_TRUE(reader.closed());
  close(ends[0]);
}

class LineFileTest : public ::testing::Test {
 protected:
  ~LineFileTest() override { unlink(path_.c_str()); }
  std::string text() const { return store::read_file(path_).value(); }
  const std::string path_ = cat(::testing::TempDir(), "paceline-lines-", getpid());
};

TEST_F(LineFileTest, KeepsTheFirstLinesAndCountsTheRest) {
  store::LineFile file(path_, 10, store::LineFile::Full::KeepFirst);
  for (const char* line : {"one", "two", "three", "4"}) file.append(line);
  file.flush();
  EXPECT_EQ(text(), "one\ntwo\n") << "nothing follows what was left out";
  EXPECT_EQ(file.left_out(), 2U);
}

TEST_F(LineFileTest, ThinsOutEvenly) {
  store::LineFile file(path_, 1000, store::LineFile::Full::ThinOut);
  std::uint64_t written = 0;
  for (int i = 0; i < 10'000; ++i) {
    file.append(cat(10'000 + i));
    file.flush();
  }
  std::vector<int> steps;
  int last = 0;
  const std::string thinned = text();
  for (const std::string_view line : split(trim(thinned), '\n')) {
    const auto number = static_cast<int>(*parse_uint(line));
    if (last != 0) steps.push_back(number - last);
    last = number;
    ++written;
  }
  EXPECT_LE(thinned.size(), 1000U);
  EXPECT_GE(written, 50U);
  EXPECT_THAT(steps, ::testing::Each(steps.front()));
  EXPECT_EQ(written + file.left_out(), 10'000U);
}

// ulimit -f stands for a full disk: a line is written in part, and then no more.
TEST_F(LineFileTest, EndsWithAWholeLineWhenItCannotGrow) {
  std::fflush(nullptr);
  const pid_t child = fork();
  if (child == 0) {
    signal(SIGXFSZ, SIG_IGN);
    const rlimit limit{10, 10};
    setrlimit(RLIMIT_FSIZE, &limit);
    store::LineFile file(path_, 1000, store::LineFile::Full::KeepFirst);
    for (const char* line : {"one", "two", "three"}) file.append(line);
    file.flush();
    file.append("four");
    file.flush();
    _exit(file.left_out() == 2 && !file.problem().empty() ? 0 : 1);
  }
  int status = 0;
  waitpid(child, &status, 0);
  EXPECT_EQ(status, 0);
  EXPECT_EQ(text(), "one\ntwo\n");
}

TEST(LineFile, OneThatCannotBeMadeIsGivenUp) {
  store::LineFile file("/nonexistent/file", 100, store::LineFile::Full::KeepFirst);
  file.append("one");
  file.flush();
  EXPECT_EQ(file.left_out(), 1U);
  EXPECT_EQ(file.problem(), "No such file or directory");
}

TEST(ComputeThread, DoesOneJobAfterTheOther) {
  ComputeThread compute;
  std::promise<void> started;
  std::promise<void> latch;
  std::promise<void> done;
  EXPECT_TRUE(compute.idle());
  compute.submit([&] {
    started.set_value();
    latch.get_future().wait();
  });
  started.get_future().wait();
  EXPECT_FALSE(compute.idle());
  compute.submit([&] { done.set_value(); });
  latch.set_value();
  done.get_future().wait();
}

TEST(Job, ComesThroughAsItWas) {
  Job job{.id = "run-1", .folder = "/tmp/a \"b\"", .epoch = 123456789012345};
  job.secret[3] = std::byte{7};
  const auto parsed = parse_job(to_line(job));
  ASSERT_TRUE(parsed) << to_string(parsed.error());
  EXPECT_EQ(parsed->secret, job.secret);
  EXPECT_EQ(parsed->folder, job.folder);
  EXPECT_EQ(parsed->epoch, job.epoch);
  EXPECT_FALSE(parse_job("{}"));
  EXPECT_FALSE(parse_job("not json"));
}

TEST(Job, CommandsAndEventsArrive) {
  const auto command =
      parse_command(to_line(Command(core::ProcessDied{server_node(2), 0, 9, "killed"})));
  const auto& died = std::get<core::ProcessDied>(std::get<cluster::Command>(command.value()));
  EXPECT_EQ(died.node, server_node(2));
  EXPECT_EQ(died.signal, 9);
  const Error error{Code::Refused, "port 1 is in use", "choose another", "--open"};
  const auto event = parse_event(to_line(Event(cluster::CannotStart{error})));
  EXPECT_EQ(std::get<cluster::CannotStart>(std::get<cluster::Event>(event.value())).error, error);
  for (const char* const line : {"[99]", "[-1]", "[0, [99]]", "[1]", "[]", "3"})
    EXPECT_FALSE(parse_event(line)) << line;
}

TEST(Job, MetricsArriveWhole) {
  core::RunStats stats;
  stats.phase = core::Phase::Training;
  stats.training = true;
  stats.started = Time{5};
  stats.last_applied = Time{1'000'000'007};
  stats.now = Time{2'000'000'009};
  stats.version = 12;
  stats.samples.applied = 640;
  stats.samples.budget = 1000;
  stats.lr = 0.1;
  stats.train_loss = 0.25;
  stats.workers = {{core::WorkerStats::State::Computing, 7, Duration{11}, 0.5F, Duration{13}}, {}};
  stats.pushes.staleness = {{0, 3}, {4, 1}};
  stats.pushes.applied = 20;
  stats.pushes.dropped = 1;
  stats.pushes.repeated = 2;
  stats.pushes.barriers = 3;
  stats.samples.leases_lost = 4;
  stats.bytes.pushed = 1ULL << 40U;
  stats.bytes.pulled = 9;
  stats.failures = {{worker_node({1}), core::FailureCause::Signal, 9, 0, "killed", Time{17}, 5}};
  stats.evaluations = {{Time{19}, 10, 320, 0.5, 1.5}};
  stats.target_reached = Time{23};
  stats.model.sha256 = "ab";
  stats.skipped = {{64, 32, {1}, 2, "no memory"}};
  stats.samples.skipped = 32;
  stats.model.saved = 12;
  stats.checkpoints.problem = "no room";
  stats.workers[1].machine = "laptop";
  stats.alerts = {{core::AlertKind::Hang, {1}, "it hangs", Time{17}}};
  stats.failures.push_back({.cause = core::FailureCause::Outlier});
  stats.failure = "it has failed";
  stats.supplied_until = Time{29};
  stats.workers[0].supplied.samples = 31;
  EXPECT_EQ(parse_stats(stats_to_line(stats)).value(), stats);
  stats.train_loss = std::nan("");  // a run that has diverged
  EXPECT_TRUE(std::isnan(parse_stats(stats_to_line(stats))->train_loss));
}

}  // namespace process_test
}  // namespace paceline::runtime
