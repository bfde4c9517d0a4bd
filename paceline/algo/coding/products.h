#pragma once

#include <cstddef>
#include <span>
#include <vector>

// A vector with matrices of low rank travels as a sequence of products. Each has its rows, columns
// and rank as uint32, and then its two factors. Other numbers travel as a product with one row.
namespace paceline::coding {

struct Product {
  std::size_t begin = 0;  // Offset in the vector.
  std::size_t rows = 0;
  std::size_t columns = 0;
  std::vector<float> left = {};   // [rank, rows]
  std::vector<float> right = {};  // [rank, columns]
};

// The products are in order, and replace their parts of the vector.
std::vector<float> pack_products(std::span<const float> vector, std::span<const Product> products);
// Says whether these floats describe a vector of that size.
bool are_products(std::span<const float> packed, std::size_t size);
// Requires are_products(). All machines get the same bits.
void multiply_out(std::span<const float> packed, std::span<float> vector);

}  // namespace paceline::coding
