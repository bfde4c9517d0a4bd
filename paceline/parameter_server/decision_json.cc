#include "paceline/parameter_server/decision_json.h"

#include <algorithm>
#include <cstdint>
#include <functional>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"

namespace paceline::parameter_server {
namespace {

using nlohmann::ordered_json;

template <typename... Parts>
void add_text(std::string& out, const Parts&... parts) {
  (detail::append(out, parts), ...);
}

void write(std::string& out, const PushId& push) {
  add_text(out, "[", push.worker.value, ",", push.incarnation, ",", push.step, "]");
}

void write(std::string& out, WorkerId worker) { add_text(out, worker.value); }

template <typename T, typename Project = std::identity>
void write(std::string& out, const std::vector<T>& items, Project project = {}) {
  out += '[';
  for (const T& item : items) {
    if (out.back() != '[') out += ',';
    write(out, std::invoke(project, item));
  }
  out += ']';
}

bool is_plain(char c) { return c >= ' ' && c <= '~' && c != '"' && c != '\\'; }

void write(std::string& out, const std::string& text) {
  if (std::ranges::all_of(text, is_plain)) {
    add_text(out, "\"", text, "\"");
  } else {
    out += ordered_json(text).dump(-1, ' ', false, ordered_json::error_handler_t::replace);
  }
}

// An integer that fits into T. get() would round or cut the others.
template <typename T>
T whole(const ordered_json& json) {
  if (json.is_number_unsigned()) {
    const auto value = json.get<std::uint64_t>();
    if (std::in_range<T>(value)) return static_cast<T>(value);
  } else if (json.is_number_integer()) {
    const auto value = json.get<std::int64_t>();
    if (std::in_range<T>(value)) return static_cast<T>(value);
  }
  throw ordered_json::other_error::create(
      500, cat(json.dump(), " is not a number in the valid range"), &json);
}

PushId push_of(const ordered_json& json) {
  return {WorkerId{whole<std::uint32_t>(json.at(0))}, whole<Incarnation>(json.at(1)),
          whole<Step>(json.at(2))};
}

std::vector<PushId> pushes_of(const ordered_json& json) {
  std::vector<PushId> pushes;
  for (const ordered_json& push : json) pushes.push_back(push_of(push));
  return pushes;
}

std::vector<WorkerId> workers_of(const ordered_json& json) {
  std::vector<WorkerId> workers;
  for (const ordered_json& worker : json) {
    workers.push_back(WorkerId{whole<std::uint32_t>(worker)});
  }
  return workers;
}

}  // namespace

// Written by hand, because a run writes a line for each push and a JSON library takes much longer.
std::string to_json(const sync::Event& event, const sync::Decision& decision, Version version) {
  std::string out;
  out.reserve(160 + decision.reason.size());
  add_text(out, "{\"now\":", event.now.count());
  if (const auto* joined = std::get_if<sync::Joined>(&event.what)) {
    add_text(out, ",\"event\":\"joined\",\"worker\":", joined->worker.value);
  } else if (const auto* left = std::get_if<sync::Left>(&event.what)) {
    add_text(out, ",\"event\":\"left\",\"worker\":", left->worker.value,
             ",\"may_return\":", left->may_return ? "true" : "false");
  } else if (const auto* resumed = std::get_if<sync::Resumed>(&event.what)) {
    add_text(out, ",\"event\":\"resumed\",\"superstep\":", resumed->superstep);
  } else {
    out += ",\"event\":\"pushed\",\"push\":";
    const auto& [push, begins_next] = std::get<sync::Pushed>(event.what);
    write(out, push);
    if (begins_next) out += ",\"begins_next\":true";
  }
  add_text(out, ",\"version\":", version, ",\"apply\":");
  write(out, decision.apply, &sync::Apply::pushes);
  out += ",\"drop\":";
  write(out, decision.drop);
  out += ",\"cancel\":";
  write(out, decision.cancel);
  out += ",\"release\":";
  write(out, decision.release);
  if (!decision.plan.empty()) add_text(out, ",\"plan\":", ordered_json(decision.plan).dump());
  out += ",\"reason\":";
  write(out, decision.reason);
  out += '}';
  return out;
}

Result<DecisionLine> parse_decision(std::string_view text) {
  const auto parsed = parse_json(text, kLocalJson);
  if (!parsed)
    return fail(Code::Corruption, cat("not a line of decisions.jsonl: ", parsed.error().what));
  try {
    const ordered_json& json = *parsed;
    DecisionLine line;
    line.event.now = Time{whole<std::int64_t>(json.at("now"))};
    const auto event = json.at("event").get<std::string>();
    if (event == "pushed") {
      line.event.what = sync::Pushed{push_of(json.at("push")), json.value("begins_next", false)};
    } else if (event == "joined") {
      line.event.what = sync::Joined{WorkerId{whole<std::uint32_t>(json.at("worker"))}};
    } else if (event == "left") {
      const bool may_return = json.contains("may_return") && json["may_return"].get<bool>();
      line.event.what = sync::Left{WorkerId{whole<std::uint32_t>(json.at("worker"))}, may_return};
    } else if (event == "resumed") {
      line.event.what = sync::Resumed{whole<std::uint64_t>(json.at("superstep"))};
    } else {
      return fail(Code::Corruption, "unknown event \"" + event + "\"");
    }
    line.version = whole<Version>(json.at("version"));
    for (const ordered_json& apply : json.at("apply")) {
      line.decision.apply.push_back({pushes_of(apply)});
    }
    line.decision.drop = pushes_of(json.at("drop"));
    // Older files have neither "cancel" nor "may_return".
    if (json.contains("cancel")) line.decision.cancel = workers_of(json["cancel"]);
    line.decision.release = workers_of(json.at("release"));
    for (const ordered_json& pushes : json.value("plan", ordered_json::array())) {
      line.decision.plan.push_back(whole<std::uint32_t>(pushes));
    }
    line.decision.reason = json.at("reason").get<std::string>();
    return line;
  } catch (const ordered_json::exception& error) {
    const std::string_view what = error.what();  // "[json.exception.NAME.NUMBER] ..."
    return fail(Code::Corruption,
                cat("not a line of decisions.jsonl: ", what.substr(what.find("] ") + 2)));
  }
}

}  // namespace paceline::parameter_server
