#include "python/worker/tensor_list.h"

#include "paceline/base/text.h"
#include "paceline/runtime/child/live_processor.h"

namespace paceline::python {
namespace {

using DlTensor = nb::dlpack::dltensor;
using kernels::Element;

std::optional<Element> element_of(nb::dlpack::dtype type) {
  const auto code = static_cast<nb::dlpack::dtype_code>(type.code);
  if (code == nb::dlpack::dtype_code::Bfloat && type.bits == 16) return Element::BFloat16;
  if (code != nb::dlpack::dtype_code::Float) return std::nullopt;
  if (type.bits == 16) return Element::Float16;
  if (type.bits == 32) return Element::Float32;
  if (type.bits == 64) return Element::Float64;
  return std::nullopt;
}

struct Described {
  processing::TensorView view;
  bool is_contiguous = true;
  bool is_on_gpu = false;
};

// Returns null if no kernel can reach the tensor's values. A tensor subclass without memory of its
// own has no data.
std::optional<Described> describe(const DlTensor& tensor, std::size_t offset) {
  const std::optional<Element> element = element_of(tensor.dtype);
  if (!element || tensor.data == nullptr) return std::nullopt;
  Described found{{static_cast<std::byte*>(tensor.data) + tensor.byte_offset, *element, offset}};
  found.is_on_gpu = tensor.device.device_type != nb::device::cpu::value;
  if (found.is_on_gpu && !runtime::live_processor().is_on_device(found.view.values))
    return std::nullopt;
  std::int64_t count = 1;
  for (int axis = tensor.ndim - 1; axis >= 0; --axis) {
    if (tensor.strides != nullptr && tensor.shape[axis] > 1 && tensor.strides[axis] != count)
      found.is_contiguous = false;
    count *= tensor.shape[axis];
  }
  found.view.count = static_cast<std::size_t>(count);
  return found;
}

// Returns an invalid object if PyTorch cannot export the tensor.
nb::object capsule_of(nb::handle tensor) {
  static const nb::handle to_dlpack =  // NOLINT(readability-identifier-naming)
      nb::object(nb::module_::import_("torch.utils.dlpack").attr("to_dlpack")).release();
  static const nb::handle is_cpu =  // NOLINT(readability-identifier-naming)
      PyUnicode_InternFromString("is_cpu");
  if (runtime::live_processor().gpu() == nullptr && !tensor.attr(is_cpu).is(Py_True)) return {};
  try {
    return to_dlpack(tensor);
  } catch (const nb::python_error& error) {
    if (!error.matches(PyExc_Exception)) throw;
    return {};
  }
}

void check_size(const processing::TensorView& view, std::size_t end) {
  if (view.offset + view.count == end) return;
  raise({Code::InvalidArgument,
         cat("a tensor has changed its size from ", end - view.offset, " to ", view.count,
             " values after the run has laid out the model"),
         "resize the parameters before the first batch"});
}

using Pass = std::vector<kernels::Digest> (*)(processing::Processor&,
                                              std::span<const processing::TensorView>,
                                              processing::FlatVector, float);

std::vector<kernels::Digest> gather(processing::Processor& processor,
                                    std::span<const processing::TensorView> tensors,
                                    processing::FlatVector flat, float factor) {
  return processing::gather(processor, tensors, flat, factor);
}

template <Pass RunPass>
std::vector<kernels::Word> run_pass(const TensorList& self, const std::vector<Floats>& vectors,
                                    float factor) {
  std::vector<std::span<float>> flat;
  flat.reserve(vectors.size());
  for (const Floats& vector : vectors) flat.push_back(floats_in(vector));
  if (!processing::fits(self.views(), flat)) throw nb::value_error("a tensor exceeds the vector");
  const ReleasedGil released;
  return checksums_in(RunPass(runtime::live_processor(), self.views(), flat, factor));
}

}  // namespace

TensorList::TensorList(const nb::list& tensors, const nb::sequence& offsets,
                       const std::vector<std::size_t>& indices) {
  static const nb::handle untyped_storage =  // NOLINT(readability-identifier-naming)
      PyUnicode_InternFromString("untyped_storage");
  const std::size_t offset_count = nb::len(offsets);
  for (const nb::handle tensor : tensors) {
    const std::size_t position = views_.size();
    const std::size_t index = indices.empty() ? position : indices.at(position);
    const auto offset = nb::cast<std::size_t>(offsets[index]);
    if (tensor.is_none()) {
      views_.push_back(
          {.offset = offset, .count = nb::cast<std::size_t>(offsets[index + 1]) - offset});
      continue;
    }
    const nb::object capsule = capsule_of(tensor);
    const void* const exported =
        capsule.is_valid() ? nb::borrow<nb::capsule>(capsule).data("dltensor") : nullptr;
    const auto found = exported != nullptr
                           ? describe(*static_cast<const DlTensor*>(exported), offset)
                           : std::nullopt;
    if (!found || !found->is_contiguous) {
      views_.emplace_back();
      others_.push_back(position);
      if (found && found->is_on_gpu) strided_on_gpu_.push_back(position);
      continue;
    }
    views_.push_back(found->view);
    if (found->is_on_gpu && !first_on_gpu_) first_on_gpu_ = position;
    storages_.push_back(tensor.attr(untyped_storage)());
    if (index + 1 < offset_count)
      check_size(found->view, nb::cast<std::size_t>(offsets[index + 1]));
  }
}

std::vector<kernels::Word> checksums_in(std::span<const kernels::Digest> digests) {
  std::vector<kernels::Word> sums;
  sums.reserve(digests.size());
  for (const kernels::Digest& digest : digests) sums.push_back(digest.checksum);
  return sums;
}

void bind_tensor_list(nb::module_& module) {
  nb::class_<TensorList>(
      module, "TensorList",
      "Views of tensors on the host or on the worker's GPU. Each method passes over them "
      "once, skips `others`, and returns the checksum of each tensor's bits.")
      .def(nb::init<const nb::list&, const nb::sequence&, const std::vector<std::size_t>&>(),
           "tensors"_a, "offsets"_a, "indices"_a = std::vector<std::size_t>(),
           "A tensor with index i begins at `offsets[i]` of a flat vector. None stands for zeros "
           "up to the next offset. Without `indices`, each tensor's index is its position.")
      .def_prop_ro("others", &TensorList::others,
                   "Positions of the tensors that are on another device, sparse or strided.")
      .def_prop_ro("strided_on_gpu", &TensorList::strided_on_gpu)
      .def_prop_ro("first_on_gpu", &TensorList::first_on_gpu)
      .def("gather", run_pass<gather>, "vectors"_a, "factor"_a = 1.0,
           "Writes the tensors times `factor` to the flat vector, which has these parts.")
      .def("scatter", run_pass<processing::scatter>, "vectors"_a, "factor"_a = 1.0,
           "Writes the flat vector times `factor` to the tensors. Their version counters stay.")
      .def(
          "checksums",
          [](const TensorList& self, float unscaling) {
            return checksums_in(
                processing::checksums(runtime::live_processor(), self.views(), unscaling));
          },
          "unscaling"_a = 1.0, kNoGil,
          "Returns the checksums that the tensors would have after a multiplication.");
}

}  // namespace paceline::python
