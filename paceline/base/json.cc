#include "paceline/base/json.h"

#include <algorithm>
#include <sstream>
#include <utility>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"

namespace paceline {
namespace {

using nlohmann::json;

std::size_t line_ends_in(std::string_view text) {
  return static_cast<std::size_t>(std::ranges::count(text, '\n'));
}

// The checker sees the parser's events and builds nothing. It stops at the first problem.
class Checker final : public nlohmann::json_sax<json> {
 public:
  explicit Checker(const JsonLimits& limits) : limits_(limits) {}

  const std::string& problem() const { return problem_; }
  // Returns the bytes that the parser had read at a syntax error, and 0 for other problems.
  std::size_t position() const { return position_; }

  bool null() override { return count_value(); }
  bool boolean(bool) override { return count_value(); }
  bool number_integer(number_integer_t) override { return count_value(); }
  bool number_unsigned(number_unsigned_t) override { return count_value(); }
  bool number_float(number_float_t, const string_t&) override { return count_value(); }
  bool string(string_t&) override { return count_value(); }
  bool binary(binary_t&) override { return count_value(); }
  bool start_object(std::size_t) override { return open(); }
  bool start_array(std::size_t) override { return open(); }
  bool end_object() override { return close(); }
  bool end_array() override { return close(); }
  bool key(string_t&) override {
    return is_within(++keys_.back(), limits_.keys, "keys in one object");
  }

  bool parse_error(std::size_t position, const std::string&,
                   const json::exception& error) override {
    constexpr std::size_t kMaxQuoted = 300;      // The library quotes the last token, however long.
    const std::string_view what = error.what();  // It begins with "[json.exception.NAME] ".
    problem_ = cat("invalid JSON: ", what.substr(what.find(' ') + 1, kMaxQuoted));
    position_ = position;
    return false;
  }

 private:
  bool is_within(std::size_t count, std::size_t limit, std::string_view what) {
    if (count > limit) problem_ = cat("this JSON has more than ", limit, " ", what);
    return count <= limit;
  }
  bool count_value() { return is_within(++values_, limits_.values, "values"); }
  bool open() {
    keys_.push_back(0);
    return count_value() && is_within(keys_.size(), limits_.depth, "levels of nesting");
  }
  bool close() {
    keys_.pop_back();
    return true;
  }

  JsonLimits limits_;
  std::vector<std::size_t> keys_;  // Number of keys in each open array or object.
  std::size_t values_ = 0;
  std::string problem_;
  std::size_t position_ = 0;
};

Status check(std::string_view text, const JsonLimits& limits, const std::string& name) {
  if (text.size() > limits.bytes) {
    return fail(Code::Corruption, cat("this JSON has more than ", limits.bytes, " bytes"), {},
                name);
  }
  Checker checker(limits);
  if (json::sax_parse(text, &checker)) return {};
  const std::size_t line = 1 + line_ends_in(text.substr(0, checker.position()));
  const bool has_line = !name.empty() && checker.position() > 0;
  return fail(Code::Corruption, checker.problem(), {}, has_line ? cat(name, ":", line) : name);
}

}  // namespace

template <typename Json>
Result<Json> parse_json(std::string_view text, const JsonLimits& limits, const std::string& name) {
  if (Status checked = check(text, limits, name); !checked) return fail(std::move(checked.error()));
  return Result<Json>(tl::in_place, Json::parse(text));
}
template Result<json> parse_json(std::string_view, const JsonLimits&, const std::string&);
template Result<nlohmann::ordered_json> parse_json(std::string_view, const JsonLimits&,
                                                   const std::string&);

nlohmann::ordered_json parse_json_or_null(std::string_view text, const JsonLimits& limits) {
  auto parsed = parse_json(text, limits);
  return parsed ? std::move(*parsed) : nlohmann::ordered_json();
}

Result<json> parse_json_with_lines(std::string_view text, const JsonLimits& limits,
                                   const std::string& name, const std::string& lines_key) {
  if (Status checked = check(text, limits, name); !checked) return fail(std::move(checked.error()));
  std::istringstream stream{std::string(text)};
  std::size_t counted = 0;
  std::size_t line = 1;
  const auto current_line = [&] {
    const auto read =
        static_cast<std::size_t>(stream.rdbuf()->pubseekoff(0, std::ios::cur, std::ios::in));
    line += line_ends_in(text.substr(counted, read - counted));
    counted = read;
    return line;
  };
  std::vector<json> lines;  // One entry for each open object.
  const auto note_lines = [&](int, json::parse_event_t event, json& parsed) {
    if (event == json::parse_event_t::object_start) lines.push_back({{lines_key, current_line()}});
    if (event == json::parse_event_t::key) lines.back()[parsed.get<std::string>()] = current_line();
    if (event != json::parse_event_t::object_end) return true;
    parsed[lines_key] = std::move(lines.back());
    lines.pop_back();
    return true;
  };
  return Result<json>(tl::in_place, json::parse(stream, note_lines));
}

}  // namespace paceline
