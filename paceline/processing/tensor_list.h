#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include "paceline/kernels/tensors.h"
#include "paceline/processing/processor.h"

// Moves a list of tensors into a flat vector, and back, in one pass each.
namespace paceline::processing {

// A contiguous tensor, and its place in the flat vector.
struct TensorView {
  void* values = nullptr;  // Null stands for zeros in gather(). The other functions skip it.
  kernels::Element element = kernels::Element::Float32;
  std::size_t offset = 0;
  std::size_t count = 0;
};

// The parts of a flat vector of float32, in order.
using FlatVector = std::span<const std::span<float>>;
// Some parts of a flat vector, in order. Each has its place, and float32 or bfloat16.
using FlatParts = std::span<const TensorView>;

// Returns the part of a view between these offsets of the vector. It must have such a part.
TensorView clip(const TensorView& view, std::size_t begin, std::size_t end);

bool fits(std::span<const TensorView> tensors, FlatVector flat);

// Each function returns a digest for each tensor. The tensors must fit the vector.
// kernels::checksum_of() explains `unscaling`.

// Writes each tensor times `factor` to its place.
std::vector<kernels::Digest> gather(Processor& processor, std::span<const TensorView> tensors,
                                    FlatVector flat, float factor = 1, float unscaling = 1);
std::vector<kernels::Digest> gather(Processor& processor, std::span<const TensorView> tensors,
                                    FlatParts parts, float factor = 1, float unscaling = 1);
// Writes its place times `factor` to each tensor. The digests have only the new checksums.
std::vector<kernels::Digest> scatter(Processor& processor, std::span<const TensorView> tensors,
                                     FlatVector flat, float factor = 1);
std::vector<kernels::Digest> scatter(Processor& processor, std::span<const TensorView> tensors,
                                     FlatParts parts, float factor = 1);
// The digests have only the checksums.
std::vector<kernels::Digest> checksums(Processor& processor, std::span<const TensorView> tensors,
                                       float unscaling = 1);

}  // namespace paceline::processing
