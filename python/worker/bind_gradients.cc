// Follows the hooks of a backward pass, so that most parameters need no call of Python.
#include <algorithm>
#include <cstddef>
#include <vector>

#include "python/worker/module.h"

namespace paceline::python {
namespace {

// The GIL guards it. It keeps no Python object, so it is no part of a reference cycle.
class CompleteGradients {
 public:
  explicit CompleteGradients(std::size_t tensors) : is_complete_(tensors) {}

  void hook(nb::handle callback, std::size_t index, nb::handle /*tensor*/) {
    if (quiet_begin_ <= index && index < quiet_end_) {
      add(index);
    } else {
      callback(index);
    }
  }

  void add(std::size_t index) {
    is_complete_.at(index) = true;
    has_any_ = true;
  }

  void set_quiet(std::size_t begin, std::size_t end) {
    quiet_begin_ = begin;
    quiet_end_ = end;
  }

  void clear() {
    std::fill(is_complete_.begin(), is_complete_.end(), false);
    has_any_ = false;
    set_quiet(0, 0);
  }

  bool has_any() const { return has_any_; }

  std::size_t first_missing(std::size_t begin, std::size_t end) const {
    while (begin < end && is_complete_.at(begin)) ++begin;
    return begin;
  }

 private:
  std::vector<bool> is_complete_;
  bool has_any_ = false;
  std::size_t quiet_begin_ = 0;
  std::size_t quiet_end_ = 0;
};

}  // namespace

void bind_gradients(nb::module_& module) {
  nb::class_<CompleteGradients>(
      module, "CompleteGradients",
      "The indices of the tensors that have their gradients from the running backward pass.")
      .def(nb::init<std::size_t>(), "tensors"_a)
      .def("hook", &CompleteGradients::hook, "callback"_a, "index"_a, "tensor"_a,
           "Adds a quiet index. For any other one, it calls `callback(index)` instead.")
      .def("add", &CompleteGradients::add, "index"_a)
      .def("set_quiet", &CompleteGradients::set_quiet, "begin"_a, "end"_a)
      .def("clear", &CompleteGradients::clear, "Afterwards no index is complete or quiet.")
      .def_prop_ro("has_any", &CompleteGradients::has_any)
      .def("first_missing", &CompleteGradients::first_missing, "begin"_a, "end"_a,
           "Returns `end` if the range is complete.");
}

}  // namespace paceline::python
