#include <algorithm>
#include <cmath>
#include <cstdint>
#include <cstring>
#include <string_view>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/trainers/tabular/row_reader.h"

namespace paceline::train {
namespace {

struct Dtype {
  std::string_view name;
  std::size_t bytes;
  double (*decode)(const char*);
};

template <typename T>
constexpr Dtype dtype(std::string_view name) {
  return {name, sizeof(T), [](const char* from) {
            T value;
            std::memcpy(&value, from, sizeof value);
            return static_cast<double>(value);
          }};
}

constexpr Dtype kDtypes[] = {
    dtype<float>("<f4"),         dtype<double>("<f8"),       dtype<std::uint8_t>("|b1"),
    dtype<std::int8_t>("|i1"),   dtype<std::int16_t>("<i2"), dtype<std::int32_t>("<i4"),
    dtype<std::int64_t>("<i8"),  dtype<std::uint8_t>("|u1"), dtype<std::uint16_t>("<u2"),
    dtype<std::uint32_t>("<u4"), dtype<std::uint64_t>("<u8")};

struct ArrayLayout {
  Dtype type;
  bool is_column_major = false;
  std::uint64_t rows = 0;
  std::uint64_t columns = 1;
};

// Returns the header's dictionary, or an empty text if the file has none.
std::string read_dictionary(std::istream& in) {
  constexpr std::uint32_t kMaxBytes = 1U << 16U;
  std::string magic(8, '\0');  // The last two bytes are the version.
  std::uint32_t length = 0;
  in.read(magic.data(), 8);
  in.read(reinterpret_cast<char*>(&length), magic[6] == 1 ? 2 : 4);
  if (!in || !magic.starts_with("\x93NUMPY") || length > kMaxBytes) return {};
  std::string text(length, '\0');
  if (!in.read(text.data(), length)) return {};
  std::erase(text, ' ');
  return text;
}

std::string_view text_between(std::string_view text, std::string_view open, char close) {
  const std::size_t at = text.find(open);
  if (at == text.npos) return {};
  text.remove_prefix(at + open.size());
  return text.substr(0, text.find(close));
}

// The dictionary looks like {'descr':'<f4','fortran_order':False,'shape':(569,30),}.
Result<ArrayLayout> parse_layout(std::string_view dictionary) {
  const auto has = [&](std::string_view entry) { return dictionary.find(entry) != entry.npos; };
  const bool is_column_major = has("'fortran_order':True");
  if (!is_column_major && !has("'fortran_order':False"))
    return fail(Code::Corruption, "invalid .npy file", "write it with numpy.save()");
  const std::string_view descr = text_between(dictionary, "'descr':'", '\'');
  const Dtype* const type = std::ranges::find(kDtypes, descr, &Dtype::name);
  if (type == std::end(kDtypes)) {
    return fail(Code::Corruption, cat("unsupported dtype ", quoted_cell(std::string(descr))),
                "save array.astype('float32'). Labels that are text need a CSV file");
  }
  const std::string_view shape = text_between(dictionary, "'shape':(", ')');
  const auto wrong_shape =
      fail(Code::Corruption,
           cat("expected the shape (rows, columns), got ", quoted_cell(cat("(", shape, ")"))),
           cat("save array.reshape(rows, -1), with 1 to ", kMaxColumns, " columns"));
  std::vector<std::string_view> sides = split(shape, ',');
  std::erase(sides, "");
  ArrayLayout layout{.type = *type, .is_column_major = is_column_major};
  if (sides.empty() || !parse_uint(sides[0]) || (sides.size() > 2 && layout.is_column_major))
    return wrong_shape;
  layout.rows = *parse_uint(sides[0]);
  for (const std::string_view text : std::span(sides).subspan(1)) {
    const std::uint64_t side = parse_uint(text).value_or(0);
    if (side == 0 || side > kMaxColumns / layout.columns) return wrong_shape;
    layout.columns *= side;
  }
  return layout;
}

// Reads blocks of rows. A block has the order of the file: pandas often gives column-major arrays.
class NpyReader final : public RowReader {
 public:
  NpyReader(std::unique_ptr<std::istream> in, std::string name, const ArrayLayout& layout,
            std::streamoff start)
      : in_(std::move(in)), name_(std::move(name)), layout_(layout), start_(start) {
    for (std::uint64_t i = 0; i < layout.columns; ++i) columns_.push_back(cat(i));
  }

  const std::vector<std::string>& columns() const override { return columns_; }

  Result<bool> next() override {
    if (next_row_ == layout_.rows) return false;
    if (next_row_ == block_begin_ + block_rows_) read_block();
    ++next_row_;
    if (!*in_) return fail(Code::Refused, "the file cannot be read", "check its disk", place());
    return true;
  }

  std::string text(std::size_t column) const override {
    const double value = *number(column);
    const bool is_integer = value == std::trunc(value) && std::abs(value) < 0x1p64;
    return is_integer ? fixed(value, 0) : to_text(value);
  }

  std::optional<double> number(std::size_t column) const override {
    const std::uint64_t row = next_row_ - 1 - block_begin_;
    const std::uint64_t at =
        layout_.is_column_major ? column * block_rows_ + row : row * layout_.columns + column;
    return layout_.type.decode(block_.data() + at * layout_.type.bytes);
  }

  std::string place() const override { return cat(name_, "[", next_row_ - 1, "]"); }

 private:
  void read_block() {
    constexpr std::uint64_t kBlockValues = 2 * kMaxColumns;
    block_begin_ = next_row_;
    block_rows_ = std::min(kBlockValues / layout_.columns, layout_.rows - next_row_);
    block_.resize(block_rows_ * layout_.columns * layout_.type.bytes);
    if (!layout_.is_column_major)
      return read_values(block_begin_ * layout_.columns, block_rows_ * layout_.columns, 0);
    for (std::uint64_t column = 0; column < layout_.columns; ++column)
      read_values(column * layout_.rows + block_begin_, block_rows_, column * block_rows_);
  }

  // All arguments count values.
  void read_values(std::uint64_t from, std::uint64_t count, std::uint64_t to) {
    const std::size_t bytes = layout_.type.bytes;
    in_->seekg(start_ + static_cast<std::streamoff>(from * bytes));
    in_->read(block_.data() + to * bytes, static_cast<std::streamsize>(count * bytes));
  }

  std::unique_ptr<std::istream> in_;
  std::string name_;
  ArrayLayout layout_;
  std::streamoff start_;  // Offset of the first value in the file.
  std::vector<std::string> columns_;
  std::uint64_t next_row_ = 0;
  std::uint64_t block_begin_ = 0;
  std::uint64_t block_rows_ = 0;
  std::vector<char> block_;
};

}  // namespace

Result<std::unique_ptr<RowReader>> read_npy(std::unique_ptr<std::istream> in, std::string name) {
  const auto layout = parse_layout(read_dictionary(*in));
  if (!layout) return fail_at(layout.error(), name);
  const std::streamoff start = in->tellg();
  const std::streamoff end = in->seekg(0, std::ios::end).tellg();
  const auto bytes = static_cast<std::uint64_t>(end - start);
  const std::uint64_t row_bytes = layout->columns * layout->type.bytes;
  if (bytes % row_bytes != 0 || bytes / row_bytes != layout->rows) {
    return fail(
        Code::Corruption,
        cat("expected ", layout->rows, " rows of ", row_bytes, " bytes, got ", bytes, " bytes"),
        "copy or save the file again", name);
  }
  return std::make_unique<NpyReader>(std::move(in), std::move(name), *layout, start);
}

}  // namespace paceline::train
