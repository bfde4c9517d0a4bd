#include "paceline/experiments/code_dump.h"

#include <cstdio>
#include <filesystem>
#include <span>
#include <system_error>

#include "paceline/base/text.h"
#include "paceline/coding/linear_code.h"
#include "paceline/store/run_folder.h"

namespace paceline::experiments {
namespace {

namespace fs = std::filesystem;

std::string row_of(const auto& values) {
  std::string row;
  char text[32];
  for (const auto value : values) {
    std::snprintf(text, sizeof(text), "%.17g", static_cast<double>(value));
    row += cat(row.empty() ? "" : ",", text);
  }
  return row + "\n";
}

// Each worker has a row, and each component of a partition has a column.
std::string encode_rows(const coding::GradientCode& code) {
  const Eigen::MatrixXd matrix = coding::encode_matrix(code);
  return join_each(matrix.rowwise(), "", [](const auto& row) { return row_of(row); });
}

}  // namespace

Status dump_code(const std::string& folder, coding::GradientCode& code, const coding::Trial& trial,
                 bool with_vectors) {
  const coding::CodeShape& shape = code.shape();
  const std::uint64_t coefficients =
      std::uint64_t{shape.components} *
      (shape.workers * shape.partitions + shape.workers * trial.survivor_sets.size());
  if (coefficients > kMaxDumped) {
    return invalid(cat(coefficients, " coefficients are too much for text"),
                   "take fewer workers, or a code with d - s smaller", "--dump");
  }
  std::error_code error;
  fs::create_directories(folder, error);
  if (error || !fs::is_empty(folder, error) || error) {
    return fail(Code::Refused, error ? error.message() : "this folder is not empty",
                "name a new one", folder);
  }
  Status ok;
  const auto write = [&](const std::string& name, const std::string& text) {
    if (ok) ok = store::write_file(fs::path(folder) / name, text);
  };
  write("encode.csv", encode_rows(code));
  std::string sets;
  for (std::size_t i = 0; i < trial.survivor_sets.size(); ++i) {
    sets += row_of(trial.survivor_sets[i]);
    const auto decoding = code.decoding_of(trial.survivor_sets[i]);
    if (!decoding) return fail(decoding.error());
    const coding::Coefficients& weights = **decoding;
    std::string rows;
    for (std::size_t c = 0; c < weights.rows; ++c) {
      rows += row_of(std::span(weights.values).subspan(c * weights.columns, weights.columns));
    }
    write(cat("decode_", i, ".csv"), rows);
  }
  write("survivors.csv", sets);
  if (!with_vectors) return ok;
  for (std::size_t p = 0; p < trial.gradients.size(); ++p) {
    write(cat("gradient_", p, ".csv"), row_of(trial.gradients[p]));
  }
  for (std::size_t w = 0; w < trial.payloads.size(); ++w) {
    write(cat("payload_", w, ".csv"), row_of(trial.payloads[w]));
  }
  return ok;
}

}  // namespace paceline::experiments
