#include "paceline/trainers/prepared/part_files.h"

#include <algorithm>
#include <cerrno>
#include <cmath>
#include <cstring>
#include <memory>
#include <tuple>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/os/untrusted_path.h"
#include "paceline/os/watched_file.h"
#include "paceline/store/run_folder.h"
#include "paceline/trainers/tabular/npy.h"

namespace paceline::trainers {
namespace {

namespace fs = std::filesystem;

std::string_view inputs_dtype(const Schema& schema) {
  return schema.image && schema.image->is_uint8 ? kNpyUint8 : kNpyFloat32;
}

std::vector<std::uint64_t> inputs_shape(const Schema& schema, std::uint64_t rows) {
  if (!schema.image) return {rows, schema.features.size()};
  const auto side = [](std::int64_t size) { return static_cast<std::uint64_t>(size); };
  const Shape& shape = schema.image->shape;
  return {rows, side(shape.channels), side(shape.height), side(shape.width)};
}

tl::unexpected<Error> damaged_file(const fs::path& file, std::string what) {
  return fail(Code::Corruption, std::move(what),
              "copy the file again, or train on the original files", file.string());
}

tl::unexpected<Error> foreign_file(const fs::path& file) {
  return damaged_file(file, "the file is damaged, or belongs to another data set");
}

std::uint64_t npy_bytes(std::string_view dtype, const std::vector<std::uint64_t>& shape) {
  std::uint64_t bytes = dtype == kNpyUint8 ? 1 : sizeof(float);
  for (const std::uint64_t side : shape) bytes *= side;
  return npy_header(dtype, shape).size() + bytes;
}

std::uint64_t inputs_bytes(const Part& part, const Schema& schema) {
  return npy_bytes(inputs_dtype(schema), inputs_shape(schema, part.rows));
}

std::uint64_t targets_bytes(const Part& part) { return npy_bytes(kNpyFloat32, {part.rows}); }

// In a table's inputs, NaN marks a missing number.
bool has_invalid_float(std::span<const std::byte> bytes, bool is_table) {
  bool is_invalid = false;
  for (std::size_t at = 0; at + sizeof(float) <= bytes.size(); at += sizeof(float)) {
    float value = 0;
    std::memcpy(&value, &bytes[at], sizeof value);
    is_invalid |= is_table ? std::isinf(value) : !std::isfinite(value);
  }
  return is_invalid;
}

struct FileScan {
  std::string sha256;
  bool has_invalid_value = false;
};

// A checksum does not vouch for the values, because anybody can write a manifest. The header is
// text, whose bytes are all finite floats.
FileScan scan_file(const Payload& bytes) {
  const auto array = NpyArray::parse(bytes, "");
  const bool has_floats = array && array->dtype() == kNpyFloat32;
  Sha256 hash;
  bool is_invalid = false;
  read_in_slices(bytes, [&](std::span<const std::byte> slice) {
    hash.update(slice);
    is_invalid = is_invalid || (has_floats && has_invalid_float(slice, array->shape().size() == 2));
  });
  return FileScan{hash.hex(), is_invalid};
}

// A hidden file records that the file had this checksum while it had this stamp.
fs::path record_of(const fs::path& file) {
  return file.parent_path() / cat(".", file.filename().string(), ".verified");
}

// Returns an empty text if there is no usable record.
std::string read_record(const fs::path& file) {
  constexpr std::uint64_t kMaxRecordBytes = 1024;
  return os::read_at_most(record_of(file), kMaxRecordBytes).value_or("");
}

tl::unexpected<Error> changed_file(const fs::path& file) {
  return fail(Code::Corruption, "the file has changed while the run was reading it",
              "restore the file, and then join or resume the run", file.string());
}

// `mapped` is the open `file`.
Result<std::string> hash_and_record(const fs::path& file, const os::WatchedFile& mapped) {
  const std::string stamp = mapped.stamp();
  const FileScan scan = scan_file(mapped.bytes());
  if (stamp.empty() || mapped.stamp() != stamp) return changed_file(file);
  // If the folder is read-only, or has a link in place of the record, each start checks the file.
  (void)store::write_file(record_of(file),
                          cat(scan.has_invalid_value ? "invalid" : scan.sha256, " ", stamp));
  if (!scan.has_invalid_value) return scan.sha256;
  return damaged_file(file, "the file is damaged: a value is not finite");
}

Result<std::string> hash_and_record(const fs::path& file) {
  return os::WatchedFile::open(file.string()).and_then([&](const auto& mapped) {
    return hash_and_record(file, *mapped);
  });
}

// A mapped file that has had its checksum while it had `stamp`.
struct VerifiedFile {
  fs::path path;
  std::string sha256;
  std::unique_ptr<os::WatchedFile> mapped;
  std::string stamp;

  // Commands such as chmod, mv and rm change the stamp, but leave the mapped bytes as they are.
  Status check_unchanged() {
    const std::string now = mapped->stamp();
    if (now == stamp) return {};
    if (now.empty() || scan_file(mapped->bytes()).sha256 != sha256) return changed_file(path);
    stamp = now;
    return {};
  }
};

Result<std::shared_ptr<VerifiedFile>> open_verified(const fs::path& file,
                                                    const std::string& expected) {
  auto mapped = os::WatchedFile::open(file.string());
  if (!mapped) return fail(mapped.error());
  const std::string stamp = (*mapped)->stamp();
  if (stamp.empty() || read_record(file) != cat(expected, " ", stamp)) {
    const auto sha256 = hash_and_record(file, **mapped);
    if (!sha256) return fail(sha256.error());
    if (*sha256 != expected) return foreign_file(file);
  }
  return std::make_shared<VerifiedFile>(VerifiedFile{file, expected, std::move(*mapped), stamp});
}

Status verify_file(const fs::path& file, const std::string& expected) {
  return open_verified(file, expected).map([](const auto&) {});
}

// A worker that has found the damage restarts, and must then stay out of the run.
bool is_known_damaged(const fs::path& file, const std::string& expected) {
  const std::string record = read_record(file);
  return record.ends_with(cat(" ", os::stamp_of(file))) && !record.starts_with(expected);
}

bool is_aligned(std::span<const std::byte> bytes) {
  return reinterpret_cast<std::uintptr_t>(bytes.data()) % alignof(float) == 0;
}

Result<NpyArray> array_in(const VerifiedFile& file, std::string_view dtype,
                          const std::vector<std::uint64_t>& shape) {
  auto array = NpyArray::parse(file.mapped->bytes(), file.path.string());
  if (!array) return array;
  const bool fits = array->dtype() == dtype && array->shape() == shape && !array->is_column_major();
  if (fits && (array->rows() == 0 || is_aligned(array->row(0)))) return array;
  return damaged_file(file.path, cat("expected an array of the shape ", shape_text(shape)));
}

const float* floats_of(const NpyArray& array, std::uint64_t row) {
  return reinterpret_cast<const float*>(array.row(row).data());
}

// A model uses a class as an index.
bool is_class(float label, std::size_t classes) {
  return label >= 0 && label < static_cast<float>(classes) && label == std::floor(label);
}

Status check_classes(const NpyArray& targets, std::size_t classes) {
  for (std::uint64_t row = 0; classes > 0 && row < targets.rows(); ++row) {
    if (!is_class(*floats_of(targets, row), classes))
      return damaged_file(targets.name(), cat("row ", row, " has an invalid class"));
  }
  return {};
}

void read_inputs(const Schema& schema, const NpyArray& array, std::uint64_t row, float* inputs) {
  if (!schema.image) return expand(schema.features, floats_of(array, row), inputs);
  if (schema.image->is_uint8) {
    std::ranges::transform(array.row(row), inputs,
                           [](std::byte x) { return static_cast<float>(x); });
  } else {
    std::copy_n(floats_of(array, row), array.columns(), inputs);
  }
  standardize(*schema.image, {inputs, array.columns()});
}

// A stream would follow a link. One may be left in a folder that forbids deleting it.
std::ofstream create_part_file(const fs::path& path) {
  std::ofstream file;
  if (os::open_to_append(path, os::Append::WithoutWaiting).is_open())
    file.open(path, std::ios::binary);
  if (!file.is_open()) file.setstate(std::ios::failbit);
  return file;
}

}  // namespace

PartWriter::PartWriter(const fs::path& folder, std::string name, const Schema& schema)
    : folder_(folder),
      part_{.name = std::move(name),
            .class_counts = std::vector<std::uint64_t>(schema.labels.size())},
      dtype_(inputs_dtype(schema)),
      shape_(inputs_shape(schema, 0)),
      inputs_(create_part_file(folder / part_.inputs_file())),
      targets_(create_part_file(folder / part_.targets_file())) {
  write_headers();
}

void PartWriter::write_headers() {
  shape_.front() = part_.rows;
  inputs_.seekp(0) << npy_header(dtype_, shape_);
  targets_.seekp(0) << npy_header(kNpyFloat32, std::span(shape_).first(1));
}

Status PartWriter::check() const {
  if (inputs_ && targets_) return {};
  return fail(Code::Refused, cat("the prepared data cannot be written: ", std::strerror(errno)),
              "free some disk space, or choose a folder on another disk", folder_.string());
}

Status PartWriter::add(std::span<const float> values, float target) {
  if (dtype_ == kNpyUint8) {
    bytes_.clear();
    for (const float pixel : values) bytes_.push_back(static_cast<char>(static_cast<int>(pixel)));
    inputs_.write(bytes_.data(), std::ssize(bytes_));
  } else {
    inputs_.write(reinterpret_cast<const char*>(values.data()), std::ssize(std::as_bytes(values)));
  }
  targets_.write(reinterpret_cast<const char*>(&target), sizeof target);
  ++part_.rows;
  if (part_.class_counts.empty()) {
    part_.target_sum += target;
    part_.target_squares += static_cast<double>(target) * target;
  } else {
    ++part_.class_counts[static_cast<std::size_t>(target)];
  }
  return check();
}

Result<Part> PartWriter::finish() {
  write_headers();
  inputs_.close();
  targets_.close();
  const fs::path inputs = folder_ / part_.inputs_file();
  const fs::path targets = folder_ / part_.targets_file();
  if (inputs_ && !(os::sync_to_disk(inputs) && os::sync_to_disk(targets)))
    inputs_.setstate(std::ios::badbit);
  if (auto ok = check(); !ok) return fail(ok.error());
  const auto inputs_sha256 = hash_and_record(inputs);
  if (!inputs_sha256) return fail(inputs_sha256.error());
  const auto targets_sha256 = hash_and_record(targets);
  if (!targets_sha256) return fail(targets_sha256.error());
  part_.inputs_sha256 = *inputs_sha256;
  part_.targets_sha256 = *targets_sha256;
  return part_;
}

std::uint64_t bytes_of(const Part& part, const Schema& schema) {
  return inputs_bytes(part, schema) + targets_bytes(part);
}

Result<bool> has_part(const fs::path& folder, const Part& part, const Schema& schema) {
  const fs::path inputs = folder / part.inputs_file();
  const fs::path targets = folder / part.targets_file();
  if (store::is_missing(inputs) && store::is_missing(targets)) return false;
  for (const auto& [file, bytes, sha256] :
       {std::tuple{inputs, inputs_bytes(part, schema), part.inputs_sha256},
        {targets, targets_bytes(part), part.targets_sha256}}) {
    if (store::is_missing(file)) {
      return fail(Code::NotFound, cat("this file is missing, but ", part.name, " needs both files"),
                  "copy it here, or delete the other one", file.string());
    }
    if (auto ok = os::check_no_special_file(file); !ok) return fail(ok.error());
    // A file that cannot be examined fails later, with the reason.
    std::error_code error;
    if (fs::file_size(file, error) != bytes && !error) return foreign_file(file);
    if (is_known_damaged(file, sha256)) return foreign_file(file);
  }
  return true;
}

void remove_part(const fs::path& folder, const Part& part) {
  std::error_code error;
  for (const fs::path& file : {folder / part.inputs_file(), folder / part.targets_file()}) {
    fs::remove(file, error);
    fs::remove(record_of(file), error);
  }
}

Status verify_part(const fs::path& folder, const Part& part) {
  return verify_file(folder / part.inputs_file(), part.inputs_sha256).and_then([&] {
    return verify_file(folder / part.targets_file(), part.targets_sha256);
  });
}

Result<Examples> map_part(const fs::path& folder, const Part& part, const Schema& schema) {
  const auto inputs_file = open_verified(folder / part.inputs_file(), part.inputs_sha256);
  if (!inputs_file) return fail(inputs_file.error());
  const auto targets_file = open_verified(folder / part.targets_file(), part.targets_sha256);
  if (!targets_file) return fail(targets_file.error());
  const auto inputs =
      array_in(**inputs_file, inputs_dtype(schema), inputs_shape(schema, part.rows));
  if (!inputs) return fail(inputs.error());
  const auto targets = array_in(**targets_file, kNpyFloat32, {part.rows});
  if (!targets) return fail(targets.error());
  if (auto ok = check_classes(*targets, schema.labels.size()); !ok) return fail(ok.error());
  // Each function keeps the files watched.
  const std::pair files{*inputs_file, *targets_file};
  const auto read = [files, schema, inputs = *inputs, targets = *targets](std::uint64_t row,
                                                                          float* to) {
    read_inputs(schema, inputs, row, to);
    const float target = *floats_of(targets, row);
    // A file that has changed may have any value, and check_unchanged() comes only later.
    return schema.labels.empty() || is_class(target, schema.labels.size()) ? target : 0;
  };
  const auto check_unchanged = [files] {
    return files.first->check_unchanged().and_then([&] { return files.second->check_unchanged(); });
  };
  return Examples{schema.input_shape(), schema.outputs(), part.rows, read, check_unchanged};
}

void standardize(const ImageInputs& image, std::span<float> pixels) {
  const std::size_t area = pixels.size() / image.mean.size();
  for (std::size_t channel = 0; channel < image.mean.size(); ++channel) {
    const auto mean = static_cast<float>(image.mean[channel]);
    const auto factor = static_cast<float>(1 / image.scale[channel]);
    for (float& pixel : pixels.subspan(channel * area, area)) pixel = (pixel - mean) * factor;
  }
}

}  // namespace paceline::trainers
