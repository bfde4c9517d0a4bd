#include "paceline/processing/tensor_list.h"

#include <algorithm>
#include <cstdint>

#include "paceline/base/check.h"

namespace paceline::processing {
namespace {

// A bucket of a million floats then has enough blocks for a GPU.
constexpr std::size_t kSliceFloats = std::size_t{1} << 14U;
constexpr std::size_t kLaunchSlices = kMaxStagedFloats / kSliceFloats;

std::size_t size_of(FlatVector flat) {
  std::size_t size = 0;
  for (const std::span<float> part : flat) size += part.size();
  return size;
}

// The blocks of one pass over some tensors. No slice spans two parts of the vector.
class Pass {
 public:
  // Without `flat`, the slices have no place.
  Pass(std::span<const TensorView> tensors, FlatVector flat) : tensor_count_(tensors.size()) {
    for (std::size_t index = 0; index < tensors.size(); ++index) {
      const TensorView& tensor = tensors[index];
      for (std::size_t done = 0; done < tensor.count; done += slices_.back().count) {
        const std::span<float> place = rest_of_part(flat, tensor.offset + done);
        std::size_t count = std::min(kSliceFloats, tensor.count - done);
        if (!flat.empty()) count = std::min(count, place.size());
        slices_.push_back({tensor.values, tensor.element, done, count, place.data()});
        owners_.push_back(index);
      }
    }
  }

  // `options` are the kernel's fields after its slices and digests.
  template <typename Kernel, typename... Options>
  std::vector<kernels::Digest> run(Processor& processor, Options... options) const {
    std::vector<kernels::Digest> of_slices(slices_.size());
    for (std::size_t first = 0; first < slices_.size(); first += kLaunchSlices) {
      Launch launch{std::min(kLaunchSlices, slices_.size() - first), 0, kernels::kShortStrip};
      for (std::size_t i = 0; i < launch.blocks; ++i) launch.floats += slices_[first + i].count;
      processor.run(Kernel{&slices_[first], &of_slices[first], options...}, launch);
    }
    std::vector<kernels::Digest> digests(tensor_count_);
    for (std::size_t i = 0; i < slices_.size(); ++i) {
      digests[owners_[i]].checksum += of_slices[i].checksum;
      digests[owners_[i]].squares += of_slices[i].squares;
    }
    return digests;
  }

 private:
  static std::span<float> rest_of_part(FlatVector flat, std::size_t offset) {
    for (const std::span<float> part : flat) {
      if (offset < part.size()) return part.subspan(offset);
      offset -= part.size();
    }
    return {};
  }

  std::size_t tensor_count_;
  std::vector<kernels::Slice> slices_;
  std::vector<std::size_t> owners_;  // Index of each slice's tensor.
};

}  // namespace

bool fits(std::span<const TensorView> tensors, FlatVector flat) {
  const std::size_t size = size_of(flat);
  return std::ranges::all_of(tensors, [size](const TensorView& tensor) {
    return tensor.count == 0 || (tensor.offset <= size && tensor.count <= size - tensor.offset);
  });
}

std::vector<kernels::Digest> gather(Processor& processor, std::span<const TensorView> tensors,
                                    FlatVector flat, float factor, float unscaling) {
  PACELINE_CHECK(fits(tensors, flat), "a place for each tensor");
  const bool streams = should_stream(size_of(flat));
  return Pass(tensors, flat).run<kernels::Gather>(processor, factor, unscaling, streams);
}

std::vector<kernels::Digest> scatter(Processor& processor, std::span<const TensorView> tensors,
                                     FlatVector flat, float factor) {
  PACELINE_CHECK(fits(tensors, flat), "a place for each tensor");
  // A tensor that maps a file may begin at any byte, and streaming needs whole floats.
  const bool is_aligned = std::ranges::all_of(tensors, [](const TensorView& tensor) {
    return reinterpret_cast<std::uintptr_t>(tensor.values) % sizeof(float) == 0;
  });
  const bool streams = is_aligned && should_stream(size_of(flat));
  return Pass(tensors, flat).run<kernels::Scatter>(processor, factor, streams);
}

std::vector<kernels::Digest> checksums(Processor& processor, std::span<const TensorView> tensors,
                                       float unscaling) {
  return Pass(tensors, {}).run<kernels::Checksum>(processor, unscaling);
}

}  // namespace paceline::processing
