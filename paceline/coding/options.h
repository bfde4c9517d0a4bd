#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "paceline/base/result.h"

namespace paceline::coding {

// Reads the `key=value,...` after a code's name, key by key. finish() returns the first error, or
// names a key that nobody has read.
class Options {
 public:
  // Errors quote the whole `spec`, such as "ye_abbe:s=1,d=3", and suggest `example` instead.
  Options(std::string_view spec, std::string_view options, std::string_view example);

  // Returns the value of `key`, from low to high. Without a fallback the key is required.
  std::uint32_t number(std::string_view key, std::optional<std::uint32_t> fallback,
                       std::uint32_t low, std::uint32_t high);
  // Checks an option that the code fixes itself: `key` must be absent or equal to `value`.
  void expect(std::string_view key, std::uint32_t value);
  // Returns the text after `key=`, or nothing if the key is absent.
  std::optional<std::string> word(std::string_view key);
  Status finish() const;

 private:
  // Keeps only the first problem. `what` follows the quoted spec.
  void refuse(const std::string& what);

  std::string spec_;
  std::string example_;
  std::vector<std::pair<std::string, std::string>> given_;
  std::vector<std::string> known_;
  Status status_;
};

}  // namespace paceline::coding
