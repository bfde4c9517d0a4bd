#include "paceline/algo/coding/products.h"

#include <array>
#include <bit>
#include <cstdint>

#include "paceline/algo/coding/weighted_sum.h"

namespace paceline::coding {
namespace {

using ProductHead = std::array<std::size_t, 3>;  // rows, columns, rank

ProductHead take_head(std::span<const float>& packed) {
  ProductHead head{};
  for (std::size_t i = 0; i < head.size(); ++i) head[i] = std::bit_cast<std::uint32_t>(packed[i]);
  packed = packed.subspan(head.size());
  return head;
}

}  // namespace

std::vector<float> pack_products(std::span<const float> vector, std::span<const Product> products) {
  std::vector<float> packed;
  std::size_t at = 0;
  const auto add = [&](std::size_t rows, std::size_t columns, std::span<const float> left,
                       std::span<const float> right) {
    if (columns == 0) return;
    for (const std::size_t each : {rows, columns, left.size() / rows})
      packed.push_back(std::bit_cast<float>(static_cast<std::uint32_t>(each)));
    packed.insert(packed.end(), left.begin(), left.end());
    packed.insert(packed.end(), right.begin(), right.end());
    at += rows * columns;
  };
  const float one[] = {1};
  for (const Product& each : products) {
    add(1, each.begin - at, one, vector.subspan(at, each.begin - at));
    add(each.rows, each.columns, each.left, each.right);
  }
  add(1, vector.size() - at, one, vector.subspan(at));
  return packed;
}

bool are_products(std::span<const float> packed, std::size_t size) {
  while (packed.size() >= ProductHead().size()) {
    const auto [rows, columns, rank] = take_head(packed);
    if (rows == 0 || columns == 0 || rows * columns > size ||
        rank > packed.size() / (rows + columns))
      return false;
    size -= rows * columns;
    packed = packed.subspan(rank * (rows + columns));
  }
  return packed.empty() && size == 0;
}

void multiply_out(std::span<const float> packed, std::span<float> vector) {
  while (!packed.empty()) {
    const auto [rows, columns, rank] = take_head(packed);
    std::vector<Term<float>> terms(rank);
    for (std::size_t row = 0; row < rows; ++row) {
      for (std::size_t k = 0; k < rank; ++k)
        terms[k] = {static_cast<double>(packed[k * rows + row]),
                    packed.subspan(rank * rows + k * columns, columns)};
      weighted_sum(vector.subspan(row * columns, columns), terms);
    }
    vector = vector.subspan(rows * columns);
    packed = packed.subspan(rank * (rows + columns));
  }
}

}  // namespace paceline::coding
