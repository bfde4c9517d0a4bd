#include "paceline/report/trace.h"

#include <cmath>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::report {
namespace {

std::int64_t microseconds(double seconds) { return std::llround(seconds * 1e6); }

std::string track_name(std::uint32_t track, const std::string& name) {
  return cat(R"({"ph":"M","pid":1,"tid":)", track, R"(,"name":"thread_name","args":{"name":")",
             name, R"("}})");
}

}  // namespace

void Trace::add(const Frame& frame) {
  if (is_finished_) return;
  for (const Span& span : frame.spans) {
    const auto [found, is_new] = last_.try_emplace(span.worker, span);
    Span& last = found->second;
    if (is_new) {
      file_.append(track_name(span.worker + 1, cat("worker ", span.worker)) + ",");
    } else if (last.occupation == span.occupation &&
               microseconds(span.begin) <= microseconds(last.end) + 1) {
      last.end = span.end;
    } else {
      write(std::exchange(last, span));
    }
  }
  for (const double at : frame.barriers) {
    file_.append(
        cat(R"({"ph":"i","s":"p","pid":1,"tid":0,"name":"barrier","ts":)", microseconds(at), "},"));
  }
}

void Trace::write(const Span& span) {
  file_.append(cat(R"({"ph":"X","pid":1,"tid":)", span.worker + 1, R"(,"name":")",
                   kOccupationNames[static_cast<std::size_t>(span.occupation)], R"(","ts":)",
                   microseconds(span.begin), R"(,"dur":)",
                   microseconds(span.end) - microseconds(span.begin), "},"));
}

void Trace::finish() {
  is_finished_ = true;
  for (const auto& [worker, span] : last_) write(span);
  file_.finish(track_name(0, "barriers") + "]");
}

}  // namespace paceline::report
