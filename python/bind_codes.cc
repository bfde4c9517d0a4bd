#include <string>
#include <tuple>
#include <vector>

#include <nanobind/nanobind.h>
#include <nanobind/ndarray.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/tuple.h>
#include <nanobind/stl/unique_ptr.h>
#include <nanobind/stl/vector.h>

#include "paceline/base/text.h"
#include "paceline/coding/layered.h"
#include "paceline/coding/registry.h"
#include "python/errors.h"
#include "python/module.h"

namespace nb = nanobind;

namespace paceline::python {
namespace {

using coding::GradientCode;
using Array = nb::ndarray<const float, nb::ndim<1>, nb::c_contig, nb::device::cpu>;
using Doubles = std::vector<double>;

std::vector<std::span<const float>> views_of(const std::vector<Array>& arrays) {
  std::vector<std::span<const float>> views;
  for (const Array& array : arrays) views.emplace_back(array.data(), array.size());
  return views;
}

nb::bytes bytes_of(const std::vector<float>& values) {
  return nb::bytes(values.data(), values.size() * sizeof(float));
}

// Sketches of one layer's gradient [rows, columns], as a run sends them.
class LayerSketch {
 public:
  LayerSketch(GradientCode& code, std::uint32_t rows, std::uint32_t columns, std::uint32_t rank,
              std::uint64_t seed)
      : code_(code),
        shape_{rows, columns},
        rank_(rank),
        word_({&shape_, 1}, {&rank_, 1}, coding::SketchKind::Oversampled, seed) {}

  nb::bytes encode(std::uint32_t worker, const std::vector<Array>& gradients) {
    std::vector<float> payload(floats_);
    word_.encode(code_.encoding_of(worker), code_.shape().components, views_of(gradients), payload);
    return bytes_of(payload);
  }

  nb::bytes decode(const std::vector<std::uint32_t>& survivors,
                   const std::vector<Array>& payloads) {
    for (const Array& payload : payloads) {
      if (payload.size() == floats_) continue;
      raise({.code = Code::InvalidArgument,
             .what = cat("a payload of ", payload.size(), " numbers; encode() gives ", floats_),
             .fix = "give what encode() returned"});
    }
    std::vector<float> sum(shape_.size());
    if (!value_of(word_.decode(code_, survivors, views_of(payloads), sum)).empty()) {
      raise({.code = Code::InvalidArgument,
             .what = cat("the sum of these gradients has a higher rank than ", rank_),
             .fix = "take a higher rank; a run would send this layer plainly"});
    }
    return bytes_of(sum);
  }

 private:
  GradientCode& code_;
  TensorShape shape_;
  std::uint32_t rank_;
  coding::LayeredWord word_;
  std::size_t floats_ = word_.floats(code_.shape().components);
};

}  // namespace

void bind_codes(nb::module_& module) {
  nb::class_<GradientCode>(module, "Code")
      .def_prop_ro("spec", &GradientCode::spec)
      .def_prop_ro("is_approximate", &GradientCode::is_approximate)
      .def_prop_ro("shape",
                   [](const GradientCode& self) {
                     const coding::CodeShape& shape = self.shape();
                     return std::tuple(shape.workers, shape.partitions, shape.stragglers,
                                       shape.load, shape.components);
                   })
      .def("partitions_of",
           [](const GradientCode& self, std::uint32_t worker) {
             const auto held = self.partitions_of(worker);
             return std::vector(held.begin(), held.end());
           })
      .def("encoding_of",
           [](const GradientCode& self, std::uint32_t worker) {
             const auto weights = self.encoding_of(worker);
             return Doubles(weights.begin(), weights.end());
           })
      .def("decoding_of", [](GradientCode& self, const std::vector<std::uint32_t>& survivors) {
        return value_of(self.decoding_of(survivors))->values;
      });
  module.def("make_code", [](const std::string& spec, std::uint32_t workers, std::uint64_t seed) {
    return value_of(coding::make_code(spec, workers, seed));
  });
  nb::class_<LayerSketch>(module, "LayerSketch")
      .def(nb::init<GradientCode&, std::uint32_t, std::uint32_t, std::uint32_t, std::uint64_t>(),
           nb::keep_alive<1, 2>())
      .def("encode", &LayerSketch::encode)
      .def("decode", &LayerSketch::decode);
  module.def("codes", [] {
    std::vector<std::tuple<std::string, std::string, std::string>> entries;
    for (const coding::CodeEntry& entry : coding::codes()) {
      entries.emplace_back(entry.example, entry.doc, entry.source);
    }
    return entries;
  });
}

}  // namespace paceline::python
