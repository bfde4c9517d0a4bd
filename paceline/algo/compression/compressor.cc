#include "paceline/algo/compression/compressor.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "paceline/algo/compression/bf16.h"
#include "paceline/algo/compression/int8.h"
#include "paceline/algo/compression/powersgd.h"
#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::compression {
namespace {

constexpr std::string_view kNames[] = {"float32", "bf16", "int8", "lowrank"};

class Float32 final : public Compressor {
 public:
  explicit Float32(std::size_t count) : count_(count) {}
  std::size_t size() const override { return count_ * sizeof(float); }
  void compress(std::span<const float> values, std::span<std::byte> compressed) override {
    std::memcpy(compressed.data(), values.data(), compressed.size());
  }
  void decompress(std::span<const std::byte> compressed, std::size_t first,
                  std::span<float> values) const override {
    std::memcpy(values.data(), compressed.data() + first * sizeof(float), values.size_bytes());
  }

 private:
  std::size_t count_;
};

// Each part of the shard has its own compressor.
class Concatenation final : public Compressor {
 public:
  void add(std::size_t count, std::unique_ptr<Compressor> compressor) {
    parts_.push_back({count_, bytes_, std::move(compressor)});
    count_ += count;
    bytes_ += (parts_.back().compressor->size() + 3) / 4 * 4;  // This aligns the next part.
  }
  std::size_t size() const override { return bytes_; }

  void compress(std::span<const float> values, std::span<std::byte> compressed) override {
    PACELINE_CHECK(values.size() == count_ && compressed.size() == bytes_, "room for the shard");
    for (std::size_t i = 0; i < parts_.size(); ++i) {
      const Part& part = parts_[i];
      const std::size_t end = i + 1 < parts_.size() ? parts_[i + 1].begin : count_;
      const std::size_t next = i + 1 < parts_.size() ? parts_[i + 1].at : bytes_;
      const std::size_t size = part.compressor->size();
      part.compressor->compress(values.subspan(part.begin, end - part.begin),
                                compressed.subspan(part.at, size));
      std::ranges::fill(compressed.subspan(part.at + size, next - part.at - size), std::byte{0});
    }
  }

  void decompress(std::span<const std::byte> compressed, std::size_t first,
                  std::span<float> values) const override {
    PACELINE_CHECK(compressed.size() == bytes_ && first + values.size() <= count_,
                   "the range lies in there");
    auto part = std::ranges::upper_bound(parts_, first, {}, &Part::begin) - 1;
    while (!values.empty()) {
      const auto next = part + 1;
      const std::size_t end = next != parts_.end() ? next->begin : count_;
      const std::size_t some = std::min(values.size(), end - first);
      part->compressor->decompress(compressed.subspan(part->at, part->compressor->size()),
                                   first - part->begin, values.first(some));
      values = values.subspan(some);
      first += some;
      part = next;
    }
  }

 private:
  struct Part {
    std::size_t begin;  // This is an index into the shard.
    std::size_t at;     // This is an offset into the compressed bytes.
    std::unique_ptr<Compressor> compressor;
  };
  std::vector<Part> parts_;
  std::size_t count_ = 0;
  std::size_t bytes_ = 0;
};

}  // namespace

Result<Compression> parse_compression(std::string_view name) {
  const auto found = std::ranges::find(kNames, name);
  if (found != std::end(kNames)) return static_cast<Compression>(found - std::begin(kNames));
  return fail(Code::InvalidArgument, cat("\"", name, "\" is not a known compression"),
              "use float32, bf16, int8 or lowrank");
}

std::string_view to_string(Compression compression) {
  return kNames[static_cast<std::size_t>(compression)];
}

Compression parameters_beside(Compression pushes) {
  return pushes == Compression::LowRank ? Compression::Int8 : pushes;
}

bool needs_matrices(Compression compression) {
  return compression == Compression::Int8 || compression == Compression::LowRank;
}

std::unique_ptr<Compressor> make_compressor(Compression compression, std::uint64_t count,
                                            const std::vector<TensorShape>& matrices) {
  if (compression == Compression::Float32) return std::make_unique<Float32>(count);
  if (compression == Compression::BFloat16) return make_bf16(count);
  auto compressor = std::make_unique<Concatenation>();
  for (const TensorShape& matrix : matrices) {
    std::unique_ptr<Compressor> part;
    if (matrix.columns == 1) {
      part = std::make_unique<Float32>(matrix.size());
    } else if (compression == Compression::LowRank) {
      part = make_low_rank(matrix);
    }
    if (part == nullptr) part = make_int8(matrix.size());
    compressor->add(matrix.size(), std::move(part));
  }
  return compressor;
}

}  // namespace paceline::compression
