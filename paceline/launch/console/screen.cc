#include "paceline/launch/console/screen.h"

#include <algorithm>
#include <bit>
#include <utility>

#include "paceline/base/text.h"

// The sequences are those of the VT102: https://vt100.net/docs/vt102-ug/chapter5.html
namespace paceline::launch {
namespace {

constexpr char kEscape = '\x1b';
constexpr std::string_view kSaveCursor = "\0337\033[0m";  // Also saves and resets the colors.
constexpr std::string_view kRestoreCursor = "\0338";
constexpr std::string_view kEraseBelow = "\033[J";
constexpr std::string_view kWrapOff = "\033[?7l";
constexpr std::string_view kWrapOn = "\033[?7h";
// A notice is sent as an "application program command", so it keeps its place in the output.
constexpr std::string_view kNoticeBegin = "\033_paceline;";
constexpr char kNoticeEnd = '\a';
constexpr std::size_t kMaxNoticeBytes = 1U << 16U;

// Returns the number of rows that these lines take. Each line ends with a newline.
std::size_t rows_of(std::string_view lines, std::size_t columns) {
  std::size_t rows = 0;
  std::size_t column = 0;
  for (const char byte : lines) {
    if (std::countl_one(static_cast<unsigned char>(byte)) == 1) continue;
    if (byte == '\n' || column == columns) {
      ++rows;
      column = 0;
    }
    if (byte != '\n') ++column;
  }
  return rows;
}

// Scrolls until `rows` rows exist below the cursor. The cursor stays on its character.
std::string make_room(std::size_t rows) {
  std::string out;
  for (std::size_t i = 0; i < rows; ++i) out += "\033D";
  return cat(out, "\033[", rows, "A");
}

}  // namespace

std::string as_notice(std::string_view line) {
  std::string text(line.substr(0, kMaxNoticeBytes / 2));
  std::ranges::replace_if(
      text, [](unsigned char byte) { return byte < ' ' && byte != '\n'; }, ' ');
  return cat(kNoticeBegin, text, '\n', kNoticeEnd);
}

void Screen::resize(std::size_t columns, std::size_t rows) {
  columns_ = std::max<std::size_t>(columns, 1);
  rows_ = std::max<std::size_t>(rows, 1);
  if (column_ > columns_) column_ %= columns_;
  below_ = std::min(below_, rows_ - 1);
}

std::string Screen::update(std::string_view output, const std::vector<std::string>& block) {
  std::string out = erase();
  const std::string all = cat(std::exchange(held_, {}), output);
  for (std::string_view rest = all; !rest.empty();) {
    if (rest.front() == kEscape && kNoticeBegin.starts_with(rest.substr(0, kNoticeBegin.size()))) {
      if (const std::size_t end = rest.find(kNoticeEnd); end != rest.npos) {
        notices_ += rest.substr(0, end).substr(kNoticeBegin.size());
        rest.remove_prefix(end + 1);
        if (is_interruptible() || notices_.size() > kMaxNoticeBytes) out += print_notices();
        continue;
      }
      if (rest.size() < kMaxNoticeBytes) {
        held_ = rest;
        break;
      }
    }
    follow(rest.front(), out);
    rest.remove_prefix(1);
    if (!notices_.empty() && is_interruptible()) out += print_notices();
  }
  return out + draw(block);
}

std::string Screen::finish() {
  std::string out = erase();
  if (!is_on_new_line()) out.append(below_ + 1, '\n');
  forget();
  return out + std::exchange(notices_, {});
}

void Screen::forget() {
  column_ = below_ = 0;
  is_drawn_ = owes_wrap_ = false;
}

std::string Screen::erase() {
  if (!std::exchange(is_drawn_, false)) return {};
  if (is_on_new_line()) return cat(kSaveCursor, kEraseBelow, kRestoreCursor);
  if (below_ + 1 >= rows_) return {};
  // A window that has shrunk may have no row below the output.
  return cat(make_room(below_ + 1), kSaveCursor, "\033[", below_ + 1, "B\r", kEraseBelow,
             kRestoreCursor);
}

std::string Screen::print_notices() {
  const std::string lines = std::exchange(notices_, {});
  const std::size_t rows = rows_of(lines, columns_);
  if (is_on_new_line() || rows == 0 || below_ + rows >= rows_) return finish() + lines;
  owes_wrap_ = column_ == columns_;
  // The terminal inserts rows at the cursor, and so moves the unfinished lines down.
  return cat(make_room(below_ + rows), kSaveCursor, "\r\033[", rows, "L", lines, kRestoreCursor,
             "\033[", rows, "B");
}

std::string Screen::draw(const std::vector<std::string>& block) {
  // One empty row separates the output from the block.
  const std::size_t first = below_ + (is_on_new_line() ? 1 : 2);
  if (block.empty() || !is_interruptible() || first + block.size() > rows_) return {};
  is_drawn_ = true;
  owes_wrap_ = column_ == columns_;
  // A line that is too wide, as after a resize, must not wrap.
  return cat(make_room(first + block.size() - 1), kSaveCursor, kWrapOff, "\033[", first, "B\r",
             join(block, "\r\n"), kWrapOn, kRestoreCursor);
}

void Screen::follow(char byte, std::string& out) {
  constexpr std::size_t kMaxParameters = 32;
  if (byte == kEscape) {
    state_ = State::Escape;
    missing_bytes_ = 0;
  } else if (state_ == State::Text || byte == '\n') {  // A broken sequence ends with its line.
    state_ = State::Text;
    follow_text(static_cast<unsigned char>(byte), out);
  } else if (state_ == State::Escape) {
    parameters_.clear();
    if (byte == 'M') below_ = std::min(below_ + 1, rows_ - 1);
    state_ = byte == '['                                 ? State::Csi
             : byte == ']' || byte == 'P' || byte == '_' ? State::String
             : byte >= ' ' && byte <= '/'                ? State::Escape
                                                         : State::Text;
  } else if (state_ == State::String) {
    if (byte == '\a') state_ = State::Text;
  } else if (byte >= '@') {
    state_ = State::Text;
    follow_csi(byte);
  } else if (parameters_.size() < kMaxParameters) {
    parameters_ += byte;
  }
  out += byte;
}

void Screen::follow_text(unsigned char byte, std::string& out) {
  const int ones = std::countl_one(byte);
  missing_bytes_ = std::max(0, ones == 1 ? missing_bytes_ - 1 : ones - 1);
  if (ones == 1) return;
  if (byte == '\n') move_down(1);
  if (byte == '\n' || byte == '\r') column_ = 0;
  if (byte == '\b' && column_ > 0) --column_;
  if (byte == '\t') column_ = std::min(column_ / 8 * 8 + 8, columns_ - 1);
  if (byte < ' ') return;
  if (std::exchange(owes_wrap_, false) && column_ == columns_) out += "\r\n";
  if (column_ == columns_) {
    move_down(1);
    column_ = 0;
  }
  ++column_;
}

void Screen::follow_csi(char command) {
  const std::size_t count = std::clamp<std::size_t>(parse_uint(parameters_).value_or(1), 1, 9999);
  if (command == 'A' || command == 'F') below_ = std::min(below_ + count, rows_ - 1);
  if (command == 'B' || command == 'E') move_down(count);
  if (command == 'E' || command == 'F') column_ = 0;
  if (command == 'C') column_ = std::min(column_ + count, columns_ - 1);
  if (command == 'D') column_ -= std::min(column_, count);
  if (command == 'G') column_ = std::min(count, columns_) - 1;
  if (command == 'J' && parameters_ != "1") below_ = 0;
  if (parameters_ == "?1049") is_full_screen_ = command == 'h';
}

void Screen::move_down(std::size_t rows) { below_ -= std::min(below_, rows); }

}  // namespace paceline::launch
