#include "paceline/launch/console/terminal.h"

#include <chrono>
#include <cstdio>
#include <memory>
#include <mutex>
#include <optional>
#include <utility>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/launch/console/relay.h"
#include "paceline/launch/environment.h"
#include "paceline/monitoring/report/status_text.h"
#include "paceline/os/events.h"
#include "paceline/os/file.h"
#include "paceline/os/process.h"
#include "paceline/os/terminal.h"

namespace paceline::launch {
namespace {

bool has_utf8_locale() {
  for (const char* const name : {"LC_ALL", "LC_CTYPE", "LANG"}) {
    const std::string locale = variable(name);
    if (locale.empty()) continue;
    return locale.find("UTF") != locale.npos || locale.find("utf") != locale.npos;
  }
  return false;
}

bool can_draw_block() {
  const std::string term = variable("TERM");
  // Jupyter runs `!paceline` on a pseudo-terminal, but cannot move a cursor.
  if (term.empty() || term == "dumb" || !variable("JPY_PARENT_PID").empty()) return false;
  // A program behind a pipe, such as `tee`, would write into the block.
  return os::has_terminal_alone();
}

// A process has one standard error, so it has one Display.
class Display {
 public:
  static Display& instance() {
    static Display display;
    return display;
  }

  void draw_through(os::Fd blocks) {
    blocks_ = std::move(blocks);
    window_ = {.has_unicode = has_utf8_locale(), .has_color = variable("NO_COLOR").empty()};
  }

  void notify(const std::string& text, core::Topic topic) {
    const std::scoped_lock lock(mutex_);
    if (alerts_.admits(text, topic)) print_line(text);
  }

  void show_dashboard(const std::string& address) {
    const std::scoped_lock lock(mutex_);
    dashboard_ = address;
  }

  void show_status(const monitoring::Json& status) {
    const std::scoped_lock lock(mutex_);
    for (const std::string& alert : alerts_.news(status)) print_line(alert);
    blocks_.is_open() ? send_block(status) : print_progress(status);
  }

 private:
  using Clock = std::chrono::steady_clock;

  void print_line(const std::string& text) const {
    const std::string line = cat("paceline: ", printable_lines(text));
    std::fputs((blocks_.is_open() ? as_notice(line) : line + "\n").c_str(), stderr);
  }

  // If the supervisor is busy, the block is dropped. The next frame brings another one.
  void send_block(const monitoring::Json& status) {
    const auto size = os::terminal_size(os::kStandardError);
    if (!size) return;
    window_.columns = size->columns;
    window_.rows = size->rows;
    const bool is_over = monitoring::text(status, "phase") == "done";
    const std::string block =
        (is_over ? "" : join(monitoring::status_block(status, dashboard_, window_), "\n")) + "\n";
    os::send_message(blocks_, block);
  }

  // The log of a long run stays short, and a run that makes no steps adds nothing to it.
  void print_progress(const monitoring::Json& status) {
    using namespace std::chrono_literals;
    if (monitoring::text(status, "phase") != "training") return;
    const Clock::time_point now = Clock::now();
    if (!next_line_) next_line_ = now + 5s;
    const auto batches = monitoring::number(status, "batches");
    if (now < *next_line_ || batches == batches_) return;
    const std::string line = monitoring::progress_line(status);
    if (line.empty()) return;
    print_line(line);
    batches_ = batches;
    next_line_ = now + (++lines_ < 30 ? 10s : 60s);
  }

  std::mutex mutex_;
  monitoring::AlertFilter alerts_;
  os::Fd blocks_;  // Socket to the Relay, if there is one.
  monitoring::Window window_;
  std::string dashboard_;
  std::optional<Clock::time_point> next_line_;
  std::optional<double> batches_;  // Batches done when the last line was printed.
  std::size_t lines_ = 0;
};

}  // namespace

int supervised_with_terminal(const std::function<int(int supervisor)>& run) {
  std::unique_ptr<Relay> relay = can_draw_block() ? Relay::open() : nullptr;
  if (!relay) return os::supervised(run);
  return os::supervised(
      [&](int supervisor) {
        if (supervisor == 0) {  // Nobody would relay the output.
          relay.reset();
          return run(supervisor);
        }
        Relay::ChildEnds ends = relay->leave_to_supervisor();
        relay.reset();
        Display::instance().draw_through(std::move(ends.blocks));
        const int exit_code = run(supervisor);
        // A supervisor that was killed has left the block below the shell's prompt.
        if (os::parent_process() != supervisor) os::write_all(ends.terminal.get(), "\033[J");
        return exit_code;
      },
      [&] { relay->start(); });
}

void notify(const std::string& text) { notify_about(text, {}); }
void warn(const std::string& text) { notify("warning: " + text); }
void notify_about(const std::string& text, core::Topic topic) {
  Display::instance().notify(text, topic);
}
void show_status(const monitoring::Json& status) { Display::instance().show_status(status); }
void show_dashboard(const std::string& address) { Display::instance().show_dashboard(address); }

}  // namespace paceline::launch
