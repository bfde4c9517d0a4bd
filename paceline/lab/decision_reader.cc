#include "paceline/lab/decision_reader.h"

#include <utility>

#include "paceline/base/text.h"

namespace paceline::lab {

Result<std::optional<core::ps::DecisionLine>> DecisionReader::next() {
  while (std::getline(file_, text_)) {
    ++number_;
    if (trim(text_).empty()) continue;
    auto line = core::ps::parse_decision(text_);
    if (line) return std::move(*line);
    Error error = std::move(line.error());
    error.where = place();
    if (file_.eof()) {
      error.what = "the last line is torn: its end was never written";
      error.fix = "delete this line; those before it are whole";
    } else if (error.fix.empty()) {
      error.fix = "the file is damaged: copy it again from where the run was";
    }
    return fail(std::move(error));
  }
  return std::nullopt;
}

}  // namespace paceline::lab
