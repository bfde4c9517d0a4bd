#include "paceline/monitoring/report/frame.h"

#include <algorithm>
#include <cmath>
#include <span>

#include "paceline/base/json.h"
#include "paceline/base/utf8.h"

namespace paceline::monitoring {
namespace {

Json valid_to_depth(const Json& json, int depth) {
  constexpr std::size_t kTextBytes = 4096;
  constexpr std::size_t kItems = 4096;
  if (json.is_string()) return valid_text(json.get_ref<const std::string&>(), kTextBytes);
  if (!json.is_structured()) return json;
  if (depth == 0) return nullptr;
  if (json.is_array()) {
    Json::array_t items(std::min(json.size(), kItems));
    for (std::size_t i = 0; i < items.size(); ++i) items[i] = valid_to_depth(json[i], depth - 1);
    return Json(std::move(items));
  }
  Json::object_t members;
  members.reserve(std::min(json.size(), kPeerJson.keys));  // Growing would copy the members.
  for (const auto& [key, value] : json.get_ref<const Json::object_t&>()) {
    if (members.size() == kPeerJson.keys) break;
    members.emplace_back(valid_text(key, kMaxPointName), valid_to_depth(value, depth - 1));
  }
  return Json(std::move(members));
}

template <typename T>
std::span<const T> newest_of(const std::vector<T>& all, std::size_t max_count) {
  return std::span(all).last(std::min(all.size(), max_count));
}

// JSON has no infinity and no NaN, so these are sent as "inf", "-inf" and "nan".
Json metric_json(double value) {
  if (std::isfinite(value)) return value;
  return std::isnan(value) ? "nan" : value > 0 ? "inf" : "-inf";
}
std::optional<double> metric_of(const Json& json) {
  if (json == "nan") return std::nan("");
  if (json == "inf") return HUGE_VAL;
  if (json == "-inf") return -HUGE_VAL;
  return as_number(json);
}

std::optional<double> moment_of(const Json& json) {
  const auto seconds = as_number(json);
  return seconds && std::abs(*seconds) <= kMaxSeconds ? seconds : std::nullopt;
}
std::optional<std::uint64_t> count_of(const Json& json, std::uint64_t max_count) {
  if (!json.is_number_unsigned() && !(json.is_number_integer() && json >= 0)) return {};
  const auto count = json.get<std::uint64_t>();
  return count <= max_count ? std::optional(count) : std::nullopt;
}

std::optional<Point> point_of(const Json& json) {
  if (!json.is_array() || json.size() != 5 || !json[0].is_string()) return {};
  const auto& name = json[0].get_ref<const std::string&>();
  const auto step = count_of(json[1], UINT64_MAX);
  const auto seconds = moment_of(json[2]);
  const auto value = metric_of(json[3]);
  const auto weight = as_number(json[4]);
  if (name.size() > kMaxPointName || !step || !seconds || !value || !weight) return {};
  return Point{name, *step, *seconds, *value, *weight};
}

template <typename T, typename Read>
bool read_all(const Json& json, std::size_t max_count, Read read, std::vector<T>& out) {
  if (!json.is_array() || json.size() > max_count) return false;
  for (const Json& item : json) {
    auto value = read(item);
    if (!value) return false;
    out.push_back(std::move(*value));
  }
  return true;
}

}  // namespace

std::string valid_text(std::string_view text, std::size_t bytes) {
  std::string valid(text.substr(0, bytes));
  for (std::size_t i = 0; i < valid.size();) {
    const std::size_t size = character_bytes(text.substr(i));
    if (size == 0) valid[i] = '?';
    if (i + size > valid.size()) valid.resize(i);
    i += std::max<std::size_t>(size, 1);
  }
  return valid;
}

Json valid_json(const Json& json) { return valid_to_depth(json, 8); }

Json to_json(const Frame& frame) {
  Json points = Json::array();
  for (const Point& point : newest_of(frame.points, kMaxFramePoints)) {
    points.push_back({valid_text(point.name, kMaxPointName), point.step, point.seconds,
                      metric_json(point.value), point.weight});
  }
  Json spans = Json::array();
  for (const Span& span : newest_of(frame.spans, kMaxFrameSpans))
    spans.push_back({span.worker, static_cast<unsigned>(span.state), span.begin, span.end});
  Json barriers = Json::array();
  for (const double at : newest_of(frame.barriers, kMaxFrameSpans)) barriers.push_back(at);
  Json left_out = Json::array();
  for (const LeftOut& work : newest_of(frame.left_out, kMaxFrameLeftOut))
    left_out.push_back({work.worker, work.begin, work.end});
  return {{"began", frame.began},
          {"seconds", frame.seconds},
          {"status", valid_json(frame.status)},
          {"points", std::move(points)},
          {"spans", std::move(spans)},
          {"barriers", std::move(barriers)},
          {"left_out", std::move(left_out)}};
}

std::optional<Span> span_of(const Json& json) {
  if (!json.is_array() || json.size() != 4) return {};
  const auto worker = count_of(json[0], UINT32_MAX);
  const auto state = count_of(json[1], kWorkerStates - 1);
  const auto begin = moment_of(json[2]);
  const auto end = moment_of(json[3]);
  if (!worker || !state || !begin || !end || *end < *begin) return {};
  return Span{static_cast<std::uint32_t>(*worker), static_cast<WorkerState>(*state), *begin, *end};
}

std::optional<LeftOut> left_out_of(const Json& json) {
  if (!json.is_array() || json.size() != 3) return {};
  const auto worker = count_of(json[0], UINT32_MAX);
  const auto begin = moment_of(json[1]);
  const auto end = moment_of(json[2]);
  if (!worker || !begin || !end || *end < *begin) return {};
  return LeftOut{static_cast<std::uint32_t>(*worker), *begin, *end};
}

std::optional<Frame> frame_of(const Json& json) {
  const auto began = moment_of(field(json, "began"));
  const auto seconds = moment_of(field(json, "seconds"));
  const Json& status = field(json, "status");
  if (!began || !seconds || !(status.is_object() || status.is_null())) return {};
  Frame frame{.began = *began, .seconds = *seconds};
  frame.status = valid_json(status);
  if (!read_all(field(json, "points"), kMaxFramePoints, point_of, frame.points) ||
      !read_all(field(json, "spans"), kMaxFrameSpans, span_of, frame.spans) ||
      !read_all(field(json, "barriers"), kMaxFrameSpans, moment_of, frame.barriers) ||
      !read_all(list(json, "left_out"), kMaxFrameLeftOut, left_out_of, frame.left_out)) {
    return {};
  }
  return frame;
}

}  // namespace paceline::monitoring
