#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/trainers/tabular/row_reader.h"

namespace paceline::trainers {

inline constexpr std::string_view kNpyFloat32 = "<f4";
inline constexpr std::string_view kNpyUint8 = "|u1";

// A mapped, little-endian array of floats, integers or booleans, as numpy.save() writes it (NEP 1).
// The first dimension counts the rows, and the others are flattened into columns.
class NpyArray {
 public:
  // Returns Code::Corruption unless the file has exactly the values that its header announces.
  static Result<NpyArray> open(const std::string& path);
  static Result<NpyArray> parse(Payload file, std::string name);

  const std::string& name() const { return name_; }
  std::string_view dtype() const { return dtype_; }  // NumPy's name, such as "<f4".
  const std::vector<std::uint64_t>& shape() const { return shape_; }
  std::uint64_t rows() const { return shape_.front(); }
  std::uint64_t columns() const { return columns_; }
  bool is_column_major() const { return is_column_major_; }

  double value(std::uint64_t row, std::uint64_t column) const;
  // Returns the bytes of one row. The array must be row-major.
  std::span<const std::byte> row(std::uint64_t row) const;

 private:
  NpyArray() = default;

  std::string name_;
  Payload file_;
  std::span<const std::byte> values_;
  std::string_view dtype_;
  std::size_t value_bytes_ = 0;
  double (*decode_)(const std::byte*) = nullptr;
  std::vector<std::uint64_t> shape_;
  std::uint64_t columns_ = 1;
  bool is_column_major_ = false;
};

// Returns the header of a row-major array with up to four dimensions. Its length is the same for
// all shapes, so a writer can fill in the number of rows last.
std::string npy_header(std::string_view dtype, std::span<const std::uint64_t> shape);
std::string shape_text(std::span<const std::uint64_t> shape);  // "(569, 30)"

Result<std::unique_ptr<RowReader>> read_npy(NpyArray array);

}  // namespace paceline::trainers
