#pragma once

#include <chrono>
#include <memory>
#include <new>
#include <span>
#include <string>
#include <thread>
#include <utility>

#include <nanobind/nanobind.h>
#include <nanobind/ndarray.h>
#include <nanobind/stl/filesystem.h>
#include <nanobind/stl/optional.h>
#include <nanobind/stl/pair.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/tuple.h>
#include <nanobind/stl/unique_ptr.h>
#include <nanobind/stl/vector.h>

#include "paceline/base/bytes.h"
#include "paceline/runtime/worker/watchdog.h"
#include "python/errors.h"

namespace paceline::python {

namespace nb = nanobind;
using namespace nb::literals;

void bind_state_buffer(nb::module_& module);
void bind_gpu(nb::module_& module);
void bind_tensor_list(nb::module_& module);
void bind_gradients(nb::module_& module);
void bind_process(nb::module_& module);
void bind_checkpoint(nb::module_& module);
void bind_sparse(nb::module_& module);
void bind_lockstep(nb::module_& module);
void bind_audit(nb::module_& module);
void bind_optimizer(nb::module_& module);
void bind_policy(nb::module_& module);
void bind_partitions(nb::module_& module);

// Works like nb::gil_scoped_release, but is safe in daemon threads. Before version 3.14, an exiting
// Python ends such a thread by unwinding its stack, which would abort the process in a destructor.
// So the thread sleeps until the process is gone, as it does in later versions.
class ReleasedGil {
 public:
  ReleasedGil() = default;
  ReleasedGil(const ReleasedGil&) = delete;
  ReleasedGil& operator=(const ReleasedGil&) = delete;
  ~ReleasedGil() {
    if (Py_IsInitialized() == 0 && was_running_) sleep_forever();
    try {
      PyEval_RestoreThread(state_);
    } catch (...) {
      sleep_forever();
    }
  }

 private:
  [[noreturn]] static void sleep_forever() {
    while (true) std::this_thread::sleep_for(std::chrono::hours(1));
  }

  bool was_running_ = Py_IsInitialized() != 0;  // False in the thread that finalizes Python.
  PyThreadState* state_ = PyEval_SaveThread();
};
inline const nb::call_guard<ReleasedGil> kNoGil;

// Also tells the watchdog that the script waits for the run. That may block, so the GIL goes first.
struct WaitForRun {
  ReleasedGil released;
  runtime::Watchdog::Scope waiting{runtime::Watchdog::Kind::Waiting};
};
inline const nb::call_guard<WaitForRun> kWaits;

// Views of contiguous memory on the host. Python passes a tensor as `to_dlpack(tensor)`, which is
// faster than the tensor itself and never makes a copy.
template <typename... Element>
using HostArray = nb::ndarray<Element..., nb::c_contig, nb::device::cpu>;
using Floats = HostArray<float>;
using Bytes = HostArray<>;  // It takes any type of element.
using FloatTensor = nb::ndarray<nb::pytorch, float, nb::ndim<1>>;

inline std::span<float> floats_in(const Floats& array) { return {array.data(), array.size()}; }
inline std::span<std::byte> bytes_in(const Bytes& array) {
  return {static_cast<std::byte*>(array.data()), array.nbytes()};
}
inline FloatTensor tensor_over(std::span<float> values) { return {values.data(), {values.size()}}; }

inline std::string string_of(const nb::bytes& text) { return {text.c_str(), text.size()}; }
// A peer's text may be invalid UTF-8.
inline nb::str decoded(const std::string& text) {
  return nb::steal<nb::str>(PyUnicode_DecodeUTF8(text.data(), std::ssize(text), "replace"));
}

// Becomes a MemoryError with this text.
struct NoMemory : std::bad_alloc {
  explicit NoMemory(const char* message) : text(message) {}
  const char* what() const noexcept override { return text; }
  const char* text;
};

// Runs `call` without the GIL, and returns its Result. Raises InvalidArgument if that is an error.
template <typename Call>
auto without_gil(const Call& call) {
  auto result = [&] {
    const ReleasedGil released;
    return call();
  }();
  if (!result) raise({.code = Code::InvalidArgument, .what = to_string(result.error())});
  return result;
}

// A script's state passes between Python and its worker in this buffer, which is a large draft
// (os/spill.h). Python reads and writes it like a file.
struct StateBuffer {
  Payload payload;  // Null until the buffer has all its bytes.
  std::unique_ptr<Draft> draft = {};
  std::size_t missing = 0;
  std::size_t position = 0;  // Offset of the next read.
};

inline std::optional<StateBuffer> buffer_of(Payload payload) {
  if (!payload) return std::nullopt;
  return StateBuffer{std::move(payload)};
}
inline Payload payload_in(const StateBuffer* buffer) { return buffer ? buffer->payload : nullptr; }

}  // namespace paceline::python
