#include "paceline/launch/console/relay.h"

#include <string_view>
#include <tuple>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::launch {
namespace {

// Time for collecting output, so that the relay draws the block once for many small writes.
constexpr std::chrono::milliseconds kFlushEvery{25};
constexpr std::size_t kFlushBytes = 256U << 10U;
// A block disappears if no frame renews it, because its values would be wrong.
constexpr std::chrono::seconds kBlockLasts{5};

}  // namespace

std::unique_ptr<Relay> Relay::open() {
  auto relay = std::make_unique<Relay>();
  std::tie(relay->blocks_in_, relay->blocks_out_) = os::make_message_pair();
  if (!relay->blocks_in_.is_open() || relay->stop_.fd() < 0) return nullptr;
  relay->terminal_ = os::PseudoTerminal::open();
  return relay->terminal_ ? std::move(relay) : nullptr;
}

Relay::~Relay() {
  if (!thread_.joinable()) return;
  stop_.ring();
  thread_.join();
}

void Relay::start() {
  terminal_->catch_signals();
  thread_ = std::thread([this] { run(); });
}

Relay::ChildEnds Relay::leave_to_supervisor() {
  return {std::move(blocks_out_), terminal_->release()};
}

void Relay::run() {
  Clock::time_point next_flush;
  while (true) {
    const std::vector<bool> ready = os::await_data(
        {stop_.fd(), terminal_->output_fd(), blocks_in_.get(), terminal_->signal_fd()},
        has_news_ ? kFlushEvery : std::chrono::seconds(1));
    if (ready[0]) break;
    if (ready[1]) terminal_->read_output(output_, kFlushBytes);
    has_news_ = has_news_ || !output_.empty();
    if (ready[2]) read_block();
    if (ready[3]) handle_signal();
    const Clock::time_point now = Clock::now();
    if (!block_.empty() && now > block_expires_) {
      block_.clear();
      has_news_ = true;
    }
    if (!has_news_ || (now < next_flush && output_.size() < kFlushBytes)) continue;
    flush();
    next_flush = now + kFlushEvery;
  }
  block_.clear();
  flush();
  // All writers have ended, and a pseudo-terminal holds less than kFlushBytes.
  terminal_->read_output(output_, kFlushBytes);
  flush();
  terminal_->write(screen_.finish());
}

void Relay::read_block() {
  const std::string message = os::receive_message(blocks_in_);
  if (message.empty()) return;
  std::vector<std::string> block;
  for (const std::string_view line : split(message, '\n')) {
    if (!line.empty()) block.emplace_back(line);
  }
  block_ = std::move(block);
  block_expires_ = Clock::now() + kBlockLasts;
  has_news_ = true;
}

// Before Ctrl+Z or Ctrl+\ gives the terminal to the shell, the relay erases the block.
void Relay::handle_signal() {
  has_news_ = true;
  const int signal = terminal_->take_signal();
  if (signal == 0) return;
  block_.clear();
  flush();
  os::PseudoTerminal::obey_signal(signal);
  screen_.forget();
}

// A job in the background prints its output, but no block.
void Relay::flush() {
  // Such a job also gets no SIGWINCH.
  if (const auto size = terminal_->follow_size()) screen_.resize(size->columns, size->rows);
  if (!terminal_->is_in_foreground()) {
    screen_.forget();
    block_.clear();
  }
  terminal_->write(screen_.update(output_, block_));
  output_.clear();
  has_news_ = false;
}

}  // namespace paceline::launch
