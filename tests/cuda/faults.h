#pragma once

#include <cerrno>
#include <cstddef>
#include <sstream>
#include <string>
#include <string_view>

namespace stand_in {

// The fault of CUDA_STAND_IN_FAULT, which README.md explains.
class Fault {
 public:
  explicit Fault(const char* text) {
    std::string program;
    std::istringstream(text == nullptr ? "" : text) >> program >> kind_ >> number_;
    if (program != "*" && !std::string_view(program_invocation_short_name).starts_with(program))
      kind_.clear();
  }

  // Counts an event of this kind, and says whether it is the faulty one.
  bool hits(std::string_view kind) {
    const bool is_call = kind.starts_with("cu") || kind.starts_with("nvrtc");
    return (kind == kind_ || (kind_ == "*" && is_call)) && ++count_ == number_;
  }
  bool has_hit() const { return count_ >= number_; }
  bool is(std::string_view kind) const { return kind == kind_; }
  std::size_t number_or(std::string_view kind, std::size_t usual) const {
    return is(kind) ? number_ : usual;
  }
  std::size_t memory() const { return number_or("memory", std::size_t{8} << 30U); }

 private:
  std::string kind_;
  std::size_t number_ = 0;
  std::size_t count_ = 0;
};

}  // namespace stand_in
