#pragma once

#include <optional>
#include <span>
#include <vector>

#include "paceline/processing/tensor_list.h"
#include "python/worker/module.h"

namespace paceline::python {

// Views a list of tensors through DLPack, so that one kernel can pass over all of them. It keeps
// their memory alive. The constructor and the destructor need the GIL.
class TensorList {
 public:
  // A tensor with index i begins at offsets[i] of a flat vector. None stands for zeros up to
  // offsets[i + 1]. Without `indices`, a tensor's index is its position in the list. Raises
  // InvalidArgument if a tensor does not end at the next offset.
  TensorList(const nb::list& tensors, const nb::sequence& offsets,
             const std::vector<std::size_t>& indices);

  // There is one view for each tensor. Those of others() are empty.
  std::span<const processing::TensorView> views() const { return views_; }
  // Returns the positions of the tensors that no kernel can read: those on another device than the
  // live processor's GPU, the sparse and the strided ones, and those of other types.
  const std::vector<std::size_t>& others() const { return others_; }
  // Returns those of others() that would not be there if they were contiguous.
  const std::vector<std::size_t>& strided_on_gpu() const { return strided_on_gpu_; }
  std::optional<std::size_t> first_on_gpu() const { return first_on_gpu_; }

 private:
  // A capsule keeps only its tensor, whose storage an assignment to `.data` would free.
  std::vector<nb::object> storages_;
  std::vector<processing::TensorView> views_;
  std::vector<std::size_t> others_;
  std::vector<std::size_t> strided_on_gpu_;
  std::optional<std::size_t> first_on_gpu_;
};

std::vector<kernels::Word> checksums_in(std::span<const kernels::Digest> digests);

}  // namespace paceline::python
