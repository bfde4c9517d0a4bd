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

std::size_t end_of(const TensorView& view) { return view.offset + view.count; }

std::vector<TensorView> parts_of(FlatVector flat) {
  std::vector<TensorView> parts;
  for (const std::span<float> part : flat)
    parts.push_back({part.data(), {}, parts.empty() ? 0 : end_of(parts.back()), part.size()});
  return parts;
}

bool is_large(FlatParts parts) { return !parts.empty() && should_stream(end_of(parts.back())); }

// The blocks of one pass over some tensors. No slice spans two parts of the vector.
class Pass {
 public:
  // Without `parts`, the slices have no place.
  Pass(std::span<const TensorView> tensors, FlatParts parts) : tensor_count_(tensors.size()) {
    for (std::size_t index = 0; index < tensors.size(); ++index) {
      const TensorView& tensor = tensors[index];
      for (std::size_t done = 0; done < tensor.count; done += slices_.back().count) {
        TensorView place{
            nullptr, {}, tensor.offset + done, std::min(kSliceFloats, tensor.count - done)};
        if (!parts.empty()) place = clip(part_at(parts, place.offset), place.offset, end_of(place));
        slices_.push_back(
            {tensor.values, tensor.element, done, place.count, place.values, place.element});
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
  static const TensorView& part_at(FlatParts parts, std::size_t offset) {
    const auto part = std::ranges::upper_bound(parts, offset, {}, end_of);
    PACELINE_CHECK(part != parts.end() && part->offset <= offset, "a place for each value");
    return *part;
  }

  std::size_t tensor_count_;
  std::vector<kernels::Slice> slices_;
  std::vector<std::size_t> owners_;  // Index of each slice's tensor.
};

}  // namespace

TensorView clip(const TensorView& view, std::size_t begin, std::size_t end) {
  begin = std::max(begin, view.offset);
  std::size_t width = 0;
  kernels::visit_format(view.element,
                        [&]<typename Format>(Format) { width = sizeof(typename Format::Stored); });
  return {static_cast<std::byte*>(view.values) + (begin - view.offset) * width, view.element, begin,
          std::min(end, end_of(view)) - begin};
}

bool fits(std::span<const TensorView> tensors, FlatVector flat) {
  const std::size_t size = size_of(flat);
  return std::ranges::all_of(tensors, [size](const TensorView& tensor) {
    return tensor.count == 0 || (tensor.offset <= size && tensor.count <= size - tensor.offset);
  });
}

std::vector<kernels::Digest> gather(Processor& processor, std::span<const TensorView> tensors,
                                    FlatVector flat, float factor, float unscaling) {
  PACELINE_CHECK(fits(tensors, flat), "a place for each tensor");
  return gather(processor, tensors, parts_of(flat), factor, unscaling);
}

std::vector<kernels::Digest> gather(Processor& processor, std::span<const TensorView> tensors,
                                    FlatParts parts, float factor, float unscaling) {
  return Pass(tensors, parts).run<kernels::Gather>(processor, factor, unscaling, is_large(parts));
}

std::vector<kernels::Digest> scatter(Processor& processor, std::span<const TensorView> tensors,
                                     FlatVector flat, float factor) {
  PACELINE_CHECK(fits(tensors, flat), "a place for each tensor");
  return scatter(processor, tensors, parts_of(flat), factor);
}

std::vector<kernels::Digest> scatter(Processor& processor, std::span<const TensorView> tensors,
                                     FlatParts parts, float factor) {
  // A tensor that maps a file may begin at any byte, and streaming needs whole floats.
  const bool is_aligned = std::ranges::all_of(tensors, [](const TensorView& tensor) {
    return reinterpret_cast<std::uintptr_t>(tensor.values) % sizeof(float) == 0;
  });
  return Pass(tensors, parts)
      .run<kernels::Scatter>(processor, factor, is_aligned && is_large(parts));
}

std::vector<kernels::Digest> checksums(Processor& processor, std::span<const TensorView> tensors,
                                       float unscaling) {
  return Pass(tensors, {}).run<kernels::Checksum>(processor, unscaling);
}

}  // namespace paceline::processing
