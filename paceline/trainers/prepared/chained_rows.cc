#include "paceline/trainers/prepared/chained_rows.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::trainers {

Result<std::unique_ptr<ChainedRows>> ChainedRows::open(std::vector<std::string> paths,
                                                       const CsvFormat& format,
                                                       const CsvHints& hints) {
  auto first = open_rows(paths.front(), format, hints);
  if (!first) return fail(first.error());
  return std::make_unique<ChainedRows>(std::move(paths), format, hints, std::move(*first));
}

ChainedRows::ChainedRows(std::vector<std::string> paths, CsvFormat format, CsvHints hints,
                         std::unique_ptr<RowReader> first)
    : paths_(std::move(paths)),
      format_(std::move(format)),
      hints_(std::move(hints)),
      columns_(first->columns()),
      rows_(std::move(first)) {
  format_.has_header = rows_->has_header();
  if (hints_.training != CsvFormat{}) return;  // A model's conventions hold for all files.
  hints_.training = rows_->conventions();
  hints_.had_decimal_comma = hints_.training.decimal == ',';
}

Result<bool> ChainedRows::next() {
  while (true) {
    auto has_row = rows_->next();
    if (!has_row || *has_row || file_ + 1 == paths_.size()) return has_row;
    if (auto ok = open_next_file(); !ok) return fail(ok.error());
  }
}

double ChainedRows::progress() const {
  return (static_cast<double>(file_) + rows_->progress()) / static_cast<double>(paths_.size());
}

Status ChainedRows::open_next_file() {
  const std::string& path = paths_[file_ + 1];
  auto rows = open_rows(path, format_, hints_);
  if (!rows) return fail(rows.error());
  if (const std::vector<std::string>& own = (*rows)->columns(); own != columns_) {
    const auto [found, expected] = std::ranges::mismatch(own, columns_);
    return fail(Code::Corruption,
                own.size() == columns_.size()
                    ? cat("it has the column ", quoted_cell(*found), " where ", paths_.front(),
                          " has ", quoted_cell(*expected))
                    : cat("it has ", own.size(), " columns, but ", paths_.front(), " has ",
                          columns_.size()),
                "give each file the same header, with the columns in the same order", path);
  }
  rows_ = std::move(*rows);
  ++file_;
  return {};
}

}  // namespace paceline::trainers
