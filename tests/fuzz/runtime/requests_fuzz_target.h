#pragma once

#include <string_view>

#include "paceline/base/check.h"
#include "paceline/base/printable.h"
#include "paceline/runtime/client/requests.h"
#include "paceline/runtime/job.h"

namespace paceline::runtime::fuzzing {

// The text may be a request to a host, a host's answer, or the statistics in such an answer.
inline void fuzz_requests(std::string_view text) {
  if (const auto request = parse_request(text)) {
    const auto again = parse_request(to_text(*request));
    PACELINE_CHECK(again && again->index() == request->index(), "a request can be passed on");
    if (const auto* join = std::get_if<AskJoin>(&*request)) {
      const std::string shown = join->offer.name + join->offer.address + join->offer.key;
      PACELINE_CHECK(shown.size() < 400 && printable(shown) == shown, "an offer can be shown");
    }
  }
  if (const auto welcome = parse_answer(text).and_then(parse_welcome)) {
    const auto again = parse_welcome(to_json(*welcome));
    PACELINE_CHECK(again && again->map == welcome->map, "a welcome keeps its map");
  }
  if (const auto stats = parse_stats(text)) {
    PACELINE_CHECK(parse_stats(stats_to_line(*stats)).has_value(), "statistics can be passed on");
  }
}

}  // namespace paceline::runtime::fuzzing
