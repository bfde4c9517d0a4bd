#pragma once

#include <utility>

namespace paceline::os {

inline constexpr int kStandardInput = 0;
inline constexpr int kStandardOutput = 1;
inline constexpr int kStandardError = 2;

// Owns a file descriptor, and closes it.
class Fd {
 public:
  Fd() = default;
  explicit Fd(int fd) : fd_(fd) {}
  ~Fd() { reset(); }
  Fd(Fd&& other) noexcept : fd_(std::exchange(other.fd_, -1)) {}
  Fd& operator=(Fd&& other) noexcept {
    if (this != &other) {
      reset();
      fd_ = std::exchange(other.fd_, -1);
    }
    return *this;
  }

  int get() const { return fd_; }
  bool is_open() const { return fd_ >= 0; }
  void reset();

 private:
  int fd_ = -1;
};

// The copy is not a standard stream, and child processes do not inherit it.
Fd duplicate(int fd);
// The descriptor `stream` leads to the same file as `to` from now on.
void redirect(int stream, int to);
void make_non_blocking(const Fd& fd);
void enlarge_pipe(const Fd& pipe);

}  // namespace paceline::os
