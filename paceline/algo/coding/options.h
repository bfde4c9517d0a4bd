#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "paceline/base/result.h"

namespace paceline::coding {

// The `key=value,...` behind a code's name, read key by key. The first error is kept; finish()
// tells it, or names a key that nobody took.
class Options {
 public:
  // spec: the whole, for errors: "ye_abbe:s=1,d=3". example: what to write instead.
  Options(std::string_view spec, std::string_view options, std::string_view example);

  // The number of `key`, from low to high; fallback if it is not there (nothing: it must be).
  std::uint32_t number(std::string_view key, std::optional<std::uint32_t> fallback,
                       std::uint32_t low, std::uint32_t high);
  // Of what such a code has anyway: nothing, or exactly this.
  void expect(std::string_view key, std::uint32_t value);
  // What stands behind `key=`; nothing if it is not there.
  std::optional<std::string> word(std::string_view key);
  Status finish() const;

 private:
  std::string spec_;
  std::string example_;
  std::vector<std::pair<std::string, std::string>> given_;
  std::vector<std::string> known_;
  Status status_;
};

}  // namespace paceline::coding
