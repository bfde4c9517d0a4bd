#include <algorithm>
#include <cstdio>
#include <filesystem>

#include "paceline/base/copy.h"
#include "paceline/os/spill.h"
#include "python/worker/module.h"

namespace paceline::python {
namespace {

constexpr const char* kNoRoom =
    "neither the disk nor the memory has room for a copy of the optimizer's state";

StateBuffer create_buffer(const std::filesystem::path& folder, std::size_t size) {
  try {
    return {nullptr, os::make_large_draft(folder.string(), size), size};
  } catch (const std::bad_alloc&) {
    throw NoMemory(kNoRoom);
  }
}

std::size_t write_buffer(StateBuffer& buffer, const Bytes& data) {
  if (!buffer.draft || data.nbytes() > buffer.missing) throw NoMemory(kNoRoom);
  try {
    buffer.draft->append(bytes_in(data));
    buffer.missing -= data.nbytes();
    if (buffer.missing == 0) buffer.payload = std::exchange(buffer.draft, nullptr)->finish();
  } catch (const std::bad_alloc&) {
    throw NoMemory(kNoRoom);
  }
  return data.nbytes();
}

std::int64_t seek_buffer(StateBuffer& buffer, std::int64_t offset, int whence) {
  if (whence == SEEK_END) offset += static_cast<std::int64_t>(size_of(buffer.payload));
  buffer.position = static_cast<std::size_t>(offset);  // A read before the start finds nothing.
  return offset;
}

std::size_t read_buffer(StateBuffer& buffer, const Bytes& data) {
  const std::size_t size = size_of(buffer.payload);
  const std::size_t count = std::min(data.nbytes(), size - std::min(buffer.position, size));
  if (count > 0)
    copy_to(slice(buffer.payload, buffer.position, count)->bytes(), bytes_in(data).data());
  buffer.position += count;
  return count;
}

}  // namespace

void bind_state_buffer(nb::module_& module) {
  nb::class_<StateBuffer>(module, "StateBuffer",
                          "A `state.File` that lies on the disk only if memory is short.")
      .def_static("create", &create_buffer, "folder"_a, "size"_a, kNoGil,
                  "Returns an empty buffer. It can be read once it has `size` bytes.")
      .def("write", &write_buffer, kNoGil, nb::sig("def write(self, data: memoryview, /) -> int"))
      .def("seek", &seek_buffer, "offset"_a, "whence"_a = SEEK_SET)
      .def("readinto", &read_buffer, kNoGil,
           nb::sig("def readinto(self, data: memoryview, /) -> int"));
}

}  // namespace paceline::python
