// Writes and reads safetensors files.

#include <algorithm>
#include <bit>
#include <cerrno>
#include <cmath>
#include <cstdio>
#include <cstring>
#include <limits>
#include <type_traits>

#include <nlohmann/json.hpp>

#include "paceline/base/hash.h"
#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/store/checkpoint_format.h"

namespace paceline::store {

namespace fs = std::filesystem;
using nlohmann::json;

static_assert(std::endian::native == std::endian::little, "the file is little-endian");

namespace {

template <typename T>
void put(float value, char* to) {
  T number{};
  if constexpr (std::is_integral_v<T>) {
    constexpr T kMin = std::numeric_limits<T>::min();
    constexpr T kMax = std::numeric_limits<T>::max();
    const auto rounded = std::nearbyint(static_cast<double>(value));
    number = rounded <= static_cast<double>(kMin)   ? kMin
             : rounded >= static_cast<double>(kMax) ? kMax
                                                    : static_cast<T>(rounded);
  } else {
    number = static_cast<T>(value);
  }
  std::memcpy(to, &number, sizeof number);
}

// Writes the upper half of a float32, rounded to nearest with ties to even.
void put_bfloat16(float value, char* to) {
  std::uint32_t bits = std::bit_cast<std::uint32_t>(value);
  if (!std::isnan(value)) bits += 0x7fff + (bits >> 16 & 1);
  const auto half = static_cast<std::uint16_t>(bits >> 16);
  std::memcpy(to, &half, sizeof half);
}

template <typename T>
float get(const std::byte* from) {
  T number{};
  std::memcpy(&number, from, sizeof number);
  return static_cast<float>(number);
}

float get_bfloat16(const std::byte* from) {
  std::uint16_t half = 0;
  std::memcpy(&half, from, sizeof half);
  return std::bit_cast<float>(std::uint32_t{half} << 16U);
}

constexpr Dtype kDtypes[] = {
    {"F32", 4, put<float>, get<float>},
    {"F64", 8, put<double>, get<double>},
    {"F16", 2, put<_Float16>, get<_Float16>},
    {"BF16", 2, put_bfloat16, get_bfloat16},
    {"I64", 8, put<std::int64_t>, get<std::int64_t>},
    {"I32", 4, put<std::int32_t>, get<std::int32_t>},
    {"I16", 2, put<std::int16_t>, get<std::int16_t>},
    {"I8", 1, put<std::int8_t>, get<std::int8_t>},
    {"U8", 1, put<std::uint8_t>, get<std::uint8_t>},
    {"BOOL", 1, put<bool>, get<std::uint8_t>},
};
constexpr const Dtype& kFloat = kDtypes[0];

// Converts a piece at a time, because a model may fill half of the memory.
void write_numbers(const Sink& write, const Dtype& type, std::span<const float> values) {
  if (&type == &kFloat) return write(std::as_bytes(values));
  std::vector<char> piece(type.bytes * 4096);
  while (!values.empty()) {
    const auto some = values.first(std::min<std::size_t>(values.size(), 4096));
    for (std::size_t i = 0; i < some.size(); ++i) type.put(some[i], &piece[i * type.bytes]);
    write(std::as_bytes(std::span(piece).first(type.bytes * some.size())));
    values = values.subspan(some.size());
  }
}

}  // namespace

const Dtype* find_dtype(std::string_view name) {
  const auto* found = std::ranges::find(kDtypes, name, &Dtype::name);
  return found == std::end(kDtypes) ? nullptr : found;
}

void write_entry(const Sink& write, const Entry& entry, const core::Checkpoint& checkpoint) {
  if (entry.bytes) return read_in_slices(entry.bytes, write);
  checkpoint.read(entry.vector, entry.begin, entry.size, [&](std::span<const float> values) {
    write_numbers(write, *entry.type, values);
  });
}

Result<FileDigest> write_durably(const fs::path& path,
                                 const std::function<void(const Sink&)>& fill) {
  const std::string fresh = cat(path.string(), kNew);
  std::remove(fresh.c_str());  // A resumed run may have adopted a link of this name.
  const auto discard = [&](std::FILE* file) {
    std::fclose(file);
    std::remove(fresh.c_str());
  };
  std::unique_ptr<std::FILE, decltype(discard)> file(std::fopen(fresh.c_str(), "wbxe"), discard);
  if (file) {
    Sha256 hash;
    std::uint64_t size = 0;
    fill([&](std::span<const std::byte> bytes) {
      std::fwrite(bytes.data(), 1, bytes.size(), file.get());
      hash.update(bytes);
      size += bytes.size();
    });
    const bool is_synced = std::fflush(file.get()) == 0 && std::ferror(file.get()) == 0 &&
                           os::sync_to_disk(file.get());
    const bool is_closed = std::fclose(file.release()) == 0;
    if (is_synced && is_closed && std::rename(fresh.c_str(), path.c_str()) == 0)
      return FileDigest{size, hash.hex()};
  }
  const std::string reason = std::strerror(errno);
  std::remove(fresh.c_str());
  return fail(Code::Refused, cat("the model cannot be written: ", reason),
              "check the free disk space and the folder's permissions", path.string());
}

// Wide types come first, so that all tensors are aligned, as in the safetensors library.
Result<FileDigest> write_entries(const fs::path& path, std::vector<Entry> entries,
                                 const core::Checkpoint& checkpoint,
                                 const std::map<std::string, std::string>& metadata) {
  std::ranges::stable_sort(entries, std::greater<>(), [](const Entry& e) { return e.type->bytes; });
  nlohmann::ordered_json header;
  if (!metadata.empty()) header["__metadata__"] = metadata;
  std::uint64_t begin = 0;
  for (const Entry& entry : entries) {
    const std::uint64_t end = begin + entry.size * entry.type->bytes;
    header[entry.name] = {
        {"dtype", entry.type->name}, {"shape", entry.shape}, {"data_offsets", {begin, end}}};
    begin = end;
  }
  // Names and `inputs` come from the user, and may not be UTF-8.
  std::string text = header.dump(-1, ' ', false, json::error_handler_t::replace);
  text.append((8 - text.size() % 8) % 8, ' ');  // The padding aligns the tensors.
  const std::uint64_t length = text.size();
  return write_durably(path, [&](const Sink& write) {
    write(std::as_bytes(std::span(&length, 1)));
    write(std::as_bytes(std::span(text)));
    for (const Entry& entry : entries) write_entry(write, entry, checkpoint);
  });
}

Result<SavedModel> parse_model(const std::string& path, Payload file) {
  SavedModel model{.tensors = {}, .file = std::move(file)};
  const auto damaged = fail(Code::Corruption, "invalid or truncated safetensors file", {}, path);
  const std::span<const std::byte> bytes = model.file->bytes();
  std::uint64_t length = 0;
  if (bytes.size() < sizeof length) return damaged;
  std::memcpy(&length, bytes.data(), sizeof length);
  if (length > bytes.size() - sizeof length) return damaged;
  const auto numbers = bytes.subspan(sizeof length + length);
  const std::string_view text(reinterpret_cast<const char*>(bytes.data()) + sizeof length, length);
  JsonLimits limits = kLocalJson;
  limits.keys = limits.values;  // Each tensor is a key, and `json` finds a key in logarithmic time.
  const auto header = parse_json<json>(text, limits);
  if (!header) return damaged;
  try {
    for (const auto& [name, entry] : header->items()) {
      if (name == "__metadata__") {
        entry.get_to(model.metadata);
        continue;
      }
      const auto offsets = entry.at("data_offsets").get<std::array<std::size_t, 2>>();
      if (offsets[0] > offsets[1] || offsets[1] > numbers.size()) return damaged;
      model.tensors[name] = {.type = entry.at("dtype"),
                             .shape = entry.at("shape"),
                             .bytes = numbers.subspan(offsets[0], offsets[1] - offsets[0])};
    }
  } catch (const json::exception&) {
    return damaged;
  }
  return model;
}

Result<SavedModel> read_model(const std::string& path) {
  auto file = os::map_file(path);
  return file ? parse_model(path, std::move(*file)) : fail(file.error());
}

Payload bytes_of(const SavedModel& model, const SavedModel::Entry& entry) {
  const auto offset = static_cast<std::size_t>(entry.bytes.data() - model.file->bytes().data());
  return slice(model.file, offset, entry.bytes.size());
}

const SavedModel::Entry* find_entry(const SavedModel& file, const Tensor& tensor) {
  const auto found = file.tensors.find(tensor.name);
  const Dtype* const type = find_dtype(tensor.saved_as);
  if (found == file.tensors.end() || type == nullptr) return nullptr;
  const std::size_t bytes = found->second.bytes.size();
  const bool has_size = bytes % type->bytes == 0 && bytes / type->bytes == tensor.size();
  return has_size && found->second.type == type->name ? &found->second : nullptr;
}

void append_as_floats(const Dtype& type, std::span<const std::byte> bytes, Draft& to) {
  if (&type == &kFloat) return to.append(bytes);
  std::vector<float> values;
  for (; !bytes.empty(); bytes = bytes.subspan(type.bytes))
    values.push_back(type.get(bytes.data()));
  to.append(std::as_bytes(std::span(values)));
}

}  // namespace paceline::store
