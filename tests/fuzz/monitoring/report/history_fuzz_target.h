#pragma once

#include <string>
#include <string_view>

#include "paceline/base/check.h"
#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/report/history/history.h"
#include "paceline/monitoring/report/prometheus.h"
#include "paceline/monitoring/report/status_text.h"

namespace paceline::monitoring::fuzzing {

// A leader sends a history and then frames. Each line of the text is one of them.
inline void fuzz_history(std::string_view text) {
  History history;
  for (const std::string_view line : split(text, '\n')) {
    const Json json = parse_json_or_null(line, kPeerJson);
    if (auto read = History::from_json(json)) history = std::move(*read);
    const auto frame = frame_of(json);
    if (!frame) continue;
    PACELINE_CHECK(frame_of(parse_json_or_null(to_json(*frame).dump(), kPeerJson)).has_value(),
                   "a frame can be passed on");
    history.add(*frame);
  }
  const Json saved = parse_json_or_null(history.to_json().dump(), kPeerJson);
  PACELINE_CHECK(History::from_json(saved).has_value(), "a history can be passed on");
  progress_line(history.status());
  status_report(history.status());
  status_block(history.status(), "", {});
  AlertFilter().news(history.status());
  prometheus_text(history.status(), 1);
}

}  // namespace paceline::monitoring::fuzzing
