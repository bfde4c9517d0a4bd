// Lets a resumed script read its weights and its variables before it joins the run.

#include <algorithm>
#include <filesystem>

#include "paceline/store/checkpoint.h"
#include "python/worker/module.h"

namespace paceline::python {
namespace {

struct SavedWeights {
  std::shared_ptr<const core::Checkpoint> checkpoint;
};

// The coordinator reads the same files, and reports their errors.
std::optional<SavedWeights> find_weights(const std::filesystem::path& run) {
  const auto found = store::read_newest_checkpoint(store::model_folders(store::RunFolder{run}),
                                                   [](const Error&) {});
  return found ? std::optional(SavedWeights{*found}) : std::nullopt;
}

bool read_tensor(const SavedWeights& saved, const std::string& name, const Floats& out) {
  std::uint64_t begin = 0;
  for (const Tensor& tensor : saved.checkpoint->tensors) {
    if (tensor.name == name && tensor.size() == out.size()) {
      float* next = out.data();
      saved.checkpoint->read(0, begin, tensor.size(), [&](std::span<const float> values) {
        next = std::ranges::copy(values, next).out;
      });
      return true;
    }
    begin += tensor.size();
  }
  return false;
}

}  // namespace

void bind_checkpoint(nb::module_& module) {
  nb::class_<SavedWeights>(module, "SavedWeights", "The weights of a checkpoint.")
      .def_static("find", &find_weights, "run"_a, kNoGil,
                  "Returns the run's newest weights on this disk, or None.")
      .def("read", &read_tensor, "name"_a, "out"_a, kNoGil,
           "Returns False if no tensor has this name and this size.")
      .def(
          "script_state",
          [](const SavedWeights& saved) { return buffer_of(saved.checkpoint->optimizer); },
          "Returns the script's snapshot, if the checkpoint has one.");
}

}  // namespace paceline::python
