#include "paceline/trainers/tabular/row_reader.h"

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"

namespace paceline::train {

Result<std::unique_ptr<RowReader>> open_rows(const std::string& path) {
  constexpr const char* kFix = "give the path of a CSV or .npy file";
  std::error_code error;
  if (std::filesystem::is_directory(path, error))
    return fail(Code::NotFound, "this is a folder", kFix, path);
  auto in = std::make_unique<std::ifstream>(path, std::ios::binary);
  if (!*in && std::filesystem::exists(path, error))
    return fail(Code::Refused, "the file cannot be read", "check its permissions", path);
  if (!*in) return fail(Code::NotFound, "there is no such file", kFix, path);
  return path.ends_with(".npy") ? read_npy(std::move(in), path) : read_csv(std::move(in), path);
}

std::string quoted_cell(std::string text) {
  constexpr std::size_t kMaxShown = 40;
  if (text.size() > kMaxShown) text = text.substr(0, kMaxShown) + "...";
  const bool is_text = is_utf8(text);
  const auto is_unprintable = [&](unsigned char c) { return c < 0x20 || (c >= 0x7f && !is_text); };
  std::ranges::replace_if(text, is_unprintable, '?');
  return cat("'", text, "'");
}

bool is_utf8(const std::string& text) {
  try {
    (void)nlohmann::ordered_json(text).dump();
    return true;
  } catch (const nlohmann::ordered_json::type_error&) {
    return false;
  }
}

}  // namespace paceline::train
