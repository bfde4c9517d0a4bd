#pragma once

#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

namespace paceline::launch {

// Returns a line in a form that a Screen recognizes in the output. The Screen prints it above a
// line that is not finished, such as a progress bar. It must be written in one piece.
std::string as_notice(std::string_view line);

// A Screen keeps a block of lines below other output. It only computes the bytes for the terminal.
//
// The cursor always rests where the output has left it, and no mode of the terminal stays changed.
// So a line without its end can go on, and a resize or a kill cannot damage the output. The Screen
// follows the cursor, because nested progress bars leave lines below it.
class Screen {
 public:
  void resize(std::size_t columns, std::size_t rows);
  // Returns the bytes that erase the block, print `output`, and draw `block` below it. The block is
  // left out while it has no room, and while the output stops inside a character or a sequence.
  std::string update(std::string_view output, const std::vector<std::string>& block);
  // Returns the bytes that erase the block, and put the cursor on a new line below all output.
  std::string finish();
  // Call this after another program has used the terminal.
  void forget();

 private:
  enum class State { Text, Escape, Csi, String };

  bool is_on_new_line() const { return column_ == 0 && below_ == 0; }
  bool is_interruptible() const {
    return state_ == State::Text && missing_bytes_ == 0 && !is_full_screen_;
  }
  std::string erase();
  std::string print_notices();
  std::string draw(const std::vector<std::string>& block);
  void follow(char byte, std::string& out);
  void follow_text(unsigned char byte, std::string& out);
  void follow_csi(char command);
  void move_down(std::size_t rows);

  std::string held_;     // End of the output that may be the beginning of a notice.
  std::string notices_;  // Lines that wait until the output can be interrupted.
  std::size_t columns_ = 80;
  std::size_t rows_ = 24;
  std::size_t column_ = 0;  // Equals columns_ if the next character wraps.
  std::size_t below_ = 0;   // Rows of output below the cursor.
  State state_ = State::Text;
  std::string parameters_;
  int missing_bytes_ = 0;        // of a character in UTF-8
  bool is_full_screen_ = false;  // The output uses the alternate screen.
  bool is_drawn_ = false;
  bool owes_wrap_ = false;  // The block has moved the cursor, so the terminal forgot to wrap.
};

}  // namespace paceline::launch
