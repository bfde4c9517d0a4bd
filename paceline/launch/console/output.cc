#include "paceline/launch/console/output.h"

#include <cstdio>
#include <filesystem>
#include <system_error>

#include <nlohmann/json.hpp>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/report/summary.h"
#include "paceline/os/secret_file.h"
#include "paceline/os/untrusted_path.h"
#include "paceline/store/run_folder.h"

namespace paceline::launch {

// Any text may come from a peer or from a foreign run folder.
void print(std::string_view text) {
  std::fputs(join_each(split(text, '\n'), "\n", printable).c_str(), stdout);
}

std::string wrapped(std::string_view text, std::size_t indent) {
  constexpr std::size_t kWidth = 96;
  std::string out;
  std::string line;
  const auto flush = [&] {
    if (!line.empty()) out += cat(std::string(indent, ' '), line, "\n");
    line.clear();
  };
  for (const std::string_view word : split(text, ' ')) {
    if (!line.empty() && indent + line.size() + 1 + word.size() > kWidth) flush();
    line += cat(line.empty() ? "" : " ", word);
  }
  flush();
  return out;
}

void print_json(const nlohmann::ordered_json& value) { print(monitoring::summary_text(value)); }

int report_error(const Error& raw, bool json) {
  const Error error{raw.code, printable_lines(raw.what), printable_lines(raw.fix),
                    printable(raw.where)};
  std::fflush(stdout);
  const std::string line = cat("paceline: ", to_string(error), "\n");
  std::fwrite(line.data(), 1, line.size(), stderr);
  if (json) print_json(monitoring::error_json(error));
  return to_int(exit_code_of(error));
}

Status write_named_file(const std::string& file, std::string_view content) {
  if (auto ok = os::check_no_special_file(file); !ok) return ok;
  return os::follow_own_links(file).and_then(
      [&](const std::filesystem::path& target) { return store::write_file(target, content); });
}

Status check_writable(const std::string& file) {
  std::error_code error;
  if (std::filesystem::exists(file, error) && !std::filesystem::is_regular_file(file, error)) {
    return write_named_file(file, {});  // This call fails, and says why.
  }
  const std::string beside = file + ".paceline-try";
  if (auto ok = store::write_file(beside, {}); !ok) return fail_at(ok.error(), file);
  std::filesystem::remove(beside, error);
  return {};
}

}  // namespace paceline::launch
