#include "paceline/coding/options.h"

#include <algorithm>
#include <limits>

#include "paceline/base/text.h"

namespace paceline::coding {

Options::Options(std::string_view spec, std::string_view options, std::string_view example)
    : spec_(spec), example_(example) {
  if (options.empty()) return;
  for (const std::string_view option : split(options, ',')) {
    const std::size_t at = option.find('=');
    const std::string key{trim(option.substr(0, at))};
    if (at == std::string_view::npos || key.empty()) {
      refuse(cat(": '", option, "' is not key=value"));
      continue;
    }
    const auto same = [&](const auto& pair) { return pair.first == key; };
    if (std::ranges::any_of(given_, same)) refuse(cat(": ", key, " is given twice"));
    given_.emplace_back(key, trim(option.substr(at + 1)));
  }
}

void Options::refuse(const std::string& what) {
  if (!status_) return;
  status_ = invalid(cat("code '", spec_, "'", what), cat("write for example '", example_, "'"));
}

std::optional<std::string> Options::word(std::string_view key) {
  known_.emplace_back(key);
  for (const auto& [name, value] : given_) {
    if (name == key) return value;
  }
  return std::nullopt;
}

std::uint32_t Options::number(std::string_view key, std::optional<std::uint32_t> fallback,
                              std::uint32_t low, std::uint32_t high) {
  const std::optional<std::string> text = word(key);
  if (!text) {
    if (!fallback) refuse(cat(" needs ", key));
    return fallback.value_or(low);
  }
  const std::optional<std::uint64_t> value = parse_uint(*text);
  if (!value || *value < low || *value > high) {
    refuse(
        cat(": expected an integer from ", low, " to ", high, " for ", key, ", got '", *text, "'"));
    return low;
  }
  return static_cast<std::uint32_t>(*value);
}

void Options::expect(std::string_view key, std::uint32_t value) {
  const std::uint32_t given = number(key, value, 0, std::numeric_limits<std::uint32_t>::max());
  if (given == value || !status_) return;
  status_ = invalid(cat("code '", spec_, "' has ", key, "=", value, ", not ", key, "=", given),
                    cat("leave ", key, " out; 'grouped' and 'ye_abbe' take any s and d above it"));
}

Status Options::finish() const {
  if (!status_) return status_;
  for (const auto& [name, value] : given_) {
    if (std::ranges::find(known_, name) != known_.end()) continue;
    return invalid(cat("code '", spec_, "': option '", name, "' is unknown"),
                   known_.empty() ? cat("it takes none") : cat("known: ", join(known_)));
  }
  return {};
}

}  // namespace paceline::coding
