#pragma once

#include <cstddef>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/tabular/row_reader.h"

namespace paceline::trainers {

// Reads several files as one table, and keeps only one of them open. The first file decides whether
// all have a header, and the others fall back on its conventions. A file with other columns is an
// error.
class ChainedRows final : public RowReader {
 public:
  // `paths` has at least one file.
  static Result<std::unique_ptr<ChainedRows>> open(std::vector<std::string> paths,
                                                   const CsvFormat& format, const CsvHints& hints);
  ChainedRows(std::vector<std::string> paths, CsvFormat format, CsvHints hints,
              std::unique_ptr<RowReader> first);

  std::size_t file() const { return file_; }  // Index of the current row's path.

  const std::vector<std::string>& columns() const override { return columns_; }
  bool has_header() const override { return format_.has_header == true; }
  CsvFormat conventions() const override { return rows_->conventions(); }
  Result<bool> next() override;
  double progress() const override;
  std::string text(std::size_t column) const override { return rows_->text(column); }
  std::optional<double> number(std::size_t column) const override { return rows_->number(column); }
  std::optional<double> date(std::size_t column) const override { return rows_->date(column); }
  Status check_number(std::size_t column) const override { return rows_->check_number(column); }
  Status check_date(std::size_t column) const override { return rows_->check_date(column); }
  std::string place() const override { return rows_->place(); }

 private:
  Status open_next_file();

  std::vector<std::string> paths_;
  CsvFormat format_;
  CsvHints hints_;
  std::vector<std::string> columns_;
  std::unique_ptr<RowReader> rows_;
  std::size_t file_ = 0;
};

}  // namespace paceline::trainers
