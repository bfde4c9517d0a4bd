#pragma once

#include <cstdint>
#include <istream>
#include <optional>
#include <string>

#include "paceline/base/result.h"
#include "paceline/base/text.h"
#include "paceline/core/ps/decision_json.h"

namespace paceline::lab {

// Reads a decisions.jsonl of a live or simulated run. It skips empty lines.
class DecisionReader {
 public:
  // Errors call the file `where`.
  DecisionReader(std::istream& file, std::string where) : file_(file), where_(std::move(where)) {}

  // Returns the next line, or null at the end. An error names the line's number.
  Result<std::optional<core::ps::DecisionLine>> next();

  // These describe the last line that was read.
  const std::string& text() const { return text_; }
  std::string place() const { return cat(where_, ":", number_); }
  std::uint64_t number() const { return number_; }  // Lines count from 1.

 private:
  std::istream& file_;
  std::string where_;
  std::string text_;
  std::uint64_t number_ = 0;
};

}  // namespace paceline::lab
