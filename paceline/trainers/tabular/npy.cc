#include "paceline/trainers/tabular/npy.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/os/file.h"

namespace paceline::trainers {
namespace {

constexpr std::string_view kMagic = "\x93NUMPY";

struct Dtype {
  std::string_view name;
  std::size_t bytes;
  double (*decode)(const std::byte*);
};

template <typename T>
constexpr Dtype dtype_of(std::string_view name) {
  return {name, sizeof(T), [](const std::byte* from) {
            T value;
            std::memcpy(&value, from, sizeof value);
            return static_cast<double>(value);
          }};
}

constexpr Dtype kDtypes[] = {
    dtype_of<float>("<f4"),         dtype_of<double>("<f8"),       dtype_of<std::uint8_t>("|b1"),
    dtype_of<std::int8_t>("|i1"),   dtype_of<std::int16_t>("<i2"), dtype_of<std::int32_t>("<i4"),
    dtype_of<std::int64_t>("<i8"),  dtype_of<std::uint8_t>("|u1"), dtype_of<std::uint16_t>("<u2"),
    dtype_of<std::uint32_t>("<u4"), dtype_of<std::uint64_t>("<u8")};

// Removes the header from the file's bytes. Returns its dictionary without spaces, or an empty text
// if the file has none.
std::string take_dictionary(std::span<const std::byte>& bytes) {
  constexpr std::uint32_t kMaxBytes = 1U << 16U;
  const std::string_view text(reinterpret_cast<const char*>(bytes.data()), bytes.size());
  if (text.size() < 12 || !text.starts_with(kMagic)) return {};
  const std::size_t start = text[kMagic.size()] == 1 ? 10 : 12;  // By the format's version.
  std::uint32_t length = 0;
  std::memcpy(&length, text.data() + 8, start - 8);
  if (length > kMaxBytes || start + length > text.size()) return {};
  bytes = bytes.subspan(start + length);
  std::string dictionary(text.substr(start, length));
  std::erase(dictionary, ' ');
  return dictionary;
}

std::string_view text_between(std::string_view text, std::string_view open, char close) {
  const std::size_t at = text.find(open);
  if (at == text.npos) return {};
  text.remove_prefix(at + open.size());
  return text.substr(0, text.find(close));
}

// Returns nothing for a scalar, for rows without values, and for huge rows.
std::optional<std::vector<std::uint64_t>> parse_shape(std::string_view text) {
  constexpr std::uint64_t kMaxRowValues = 1U << 24U;
  std::vector<std::uint64_t> shape;
  std::uint64_t row_values = 1;
  for (const std::string_view part : split(text, ',')) {
    if (part.empty()) continue;
    const auto side = parse_uint(part);
    if (!side) return std::nullopt;
    if (!shape.empty()) {
      if (*side == 0 || *side > kMaxRowValues / row_values) return std::nullopt;
      row_values *= *side;
    }
    shape.push_back(*side);
  }
  return shape.empty() ? std::nullopt : std::optional(shape);
}

class NpyReader final : public RowReader {
 public:
  explicit NpyReader(NpyArray array) : array_(std::move(array)) {
    for (std::uint64_t i = 0; i < array_.columns(); ++i) columns_.push_back(cat(i));
  }

  const std::vector<std::string>& columns() const override { return columns_; }
  bool has_header() const override { return false; }

  Result<bool> next() override {
    if (rows_read_ == array_.rows()) return false;
    ++rows_read_;
    return true;
  }

  double progress() const override {
    return static_cast<double>(rows_read_) / std::max(static_cast<double>(array_.rows()), 1.0);
  }

  std::string text(std::size_t column) const override { return to_text(*number(column)); }
  std::optional<double> number(std::size_t column) const override {
    return array_.value(rows_read_ - 1, column);
  }
  std::string place() const override { return cat(array_.name(), "[", rows_read_ - 1, "]"); }

 private:
  NpyArray array_;
  std::vector<std::string> columns_;
  std::uint64_t rows_read_ = 0;
};

}  // namespace

Result<NpyArray> NpyArray::open(const std::string& path) {
  return os::map_file(path).and_then([&](Payload file) { return parse(std::move(file), path); });
}

// The dictionary looks like {'descr':'<f4','fortran_order':False,'shape':(569,30),}.
Result<NpyArray> NpyArray::parse(Payload file, std::string name) {
  const auto damaged = [&](std::string what, std::string fix) {
    return fail(Code::Corruption, std::move(what), std::move(fix), name);
  };
  NpyArray array;
  array.values_ = file->bytes();
  const std::string dictionary = take_dictionary(array.values_);
  const auto has = [&](std::string_view entry) { return dictionary.find(entry) != name.npos; };
  array.is_column_major_ = has("'fortran_order':True");
  if (!array.is_column_major_ && !has("'fortran_order':False"))
    return damaged("invalid .npy file", "write it with numpy.save()");

  const std::string_view descr = text_between(dictionary, "'descr':'", '\'');
  const Dtype* const type = std::ranges::find(kDtypes, descr, &Dtype::name);
  if (type == std::end(kDtypes)) {
    return damaged(cat("unsupported dtype ", quoted_cell(descr)),
                   "save array.astype('float32'). Labels that are text need a CSV file");
  }
  array.dtype_ = type->name;
  array.value_bytes_ = type->bytes;
  array.decode_ = type->decode;

  const std::string_view sides = text_between(dictionary, "'shape':(", ')');
  const auto shape = parse_shape(sides);
  if (!shape) {
    return damaged(
        cat("expected the shape (rows, columns), got ", quoted_cell(cat("(", sides, ")"))),
        "save array.reshape(rows, -1)");
  }
  if (shape->size() > 2 && array.is_column_major_) {
    return damaged("the array has more than two dimensions in Fortran order",
                   "save numpy.ascontiguousarray(array)");
  }
  array.shape_ = *shape;
  for (const std::uint64_t side : std::span(*shape).subspan(1)) array.columns_ *= side;
  const std::uint64_t row_bytes = array.columns_ * type->bytes;
  if (const std::size_t bytes = array.values_.size();
      bytes % row_bytes != 0 || bytes / row_bytes != array.rows()) {
    return damaged(
        cat("expected ", array.rows(), " rows of ", row_bytes, " bytes, got ", bytes, " bytes"),
        "copy or save the file again");
  }
  array.file_ = std::move(file);
  array.name_ = std::move(name);
  return array;
}

double NpyArray::value(std::uint64_t row, std::uint64_t column) const {
  const std::uint64_t at = is_column_major_ ? column * rows() + row : row * columns_ + column;
  return decode_(values_.data() + at * value_bytes_);
}

std::span<const std::byte> NpyArray::row(std::uint64_t row) const {
  PACELINE_CHECK(row < rows() && !is_column_major_, "the row is a part of the file");
  return values_.subspan(row * columns_ * value_bytes_, columns_ * value_bytes_);
}

std::string shape_text(std::span<const std::uint64_t> shape) {
  return cat("(", join_each(shape, ", "), shape.size() == 1 ? ",)" : ")");
}

std::string npy_header(std::string_view dtype, std::span<const std::uint64_t> shape) {
  constexpr char kDictionaryBytes = 118;  // The values then begin at byte 128.
  std::string dictionary =
      cat("{'descr': '", dtype, "', 'fortran_order': False, 'shape': ", shape_text(shape), ", }");
  PACELINE_CHECK(dictionary.size() < kDictionaryBytes, "the shape fits into the header");
  dictionary.resize(kDictionaryBytes - 1, ' ');
  return cat(kMagic, '\1', '\0', kDictionaryBytes, '\0', dictionary, '\n');
}

Result<std::unique_ptr<RowReader>> read_npy(NpyArray array) {
  if (array.columns() <= kMaxColumns) return std::make_unique<NpyReader>(std::move(array));
  return fail(Code::Corruption, cat("the array has more than ", kMaxColumns, " columns"),
              "use fewer", array.name());
}

}  // namespace paceline::trainers
