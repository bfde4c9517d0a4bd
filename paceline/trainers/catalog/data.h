#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/catalog/catalog.h"

// Data sets read straight from their published files, or generated, without LibTorch.
namespace paceline::trainers {

enum class Format : std::uint8_t {
  Idx,        // Images and labels have one file each, plain or .gz, as in MNIST.
  Cifar10,    // Each record has a label and the image, channel by channel.
  Cifar100,   // Each record has an unused coarse label, a fine label and the image.
  Generated,  // The data needs no files.
};

// The size and the checksum describe the unpacked content, so any .gz of it passes.
struct DataFile {
  std::string name;  // Without ".gz".
  std::uint64_t bytes = 0;
  std::string sha256 = {};  // A file without a checksum is not verified.
};

struct DataSource {
  std::string name;
  std::string doc;
  std::string source;
  std::string fix;           // Advice on how to get the files.
  std::string default_path;  // Folder in which a package installs the files, if any.
  Format format = Format::Idx;
  Shape shape;
  std::int64_t classes = 0;
  std::uint64_t train_samples = 0;
  std::uint64_t test_samples = 0;
  // Statistics of each channel of the training images, scaled to 0..1.
  std::vector<float> mean;
  std::vector<float> deviation;
  // Idx has the images and then the labels. Cifar has any number of files, in order.
  std::vector<DataFile> train;
  std::vector<DataFile> test;
  bool has_files() const { return format != Format::Generated; }
};

enum class Split : std::uint8_t { Train, Test };

// In memory as in the files.
struct Dataset {
  Shape shape;
  std::int64_t classes = 0;
  std::vector<float> mean;
  std::vector<float> deviation;
  std::vector<std::uint8_t> images;  // [n, channels, height, width]
  std::vector<std::uint8_t> labels;  // [n], each < classes
  std::uint64_t size() const { return labels.size(); }
};

std::span<const DataSource> data_sources();
// An error suggests the nearest name.
Result<const DataSource*> find_data(std::string_view name);

// Whether all files are there and hold what they should as far as their sizes tell; reads almost
// nothing. path: the folder of the files; empty: the source's default. Not looked at for a source
// without files, which is always there.
Status check_files(const DataSource& source, const std::string& path);
Status check_files(std::string_view name, const std::string& path);

// Reads one half and verifies it (sizes, checksums, headers, labels), or generates it.
// Code::NotFound for a missing file, Code::Corruption for one that is not what it should be.
Result<Dataset> load(const DataSource& source, const std::string& path, Split split);

// The samples of a data set, as a model gets them. Several threads may read at once.
struct Examples {
  Shape shape;
  std::int64_t outputs = 0;  // The number of classes, or 1 for a regression.
  std::uint64_t size = 0;
  // Writes a sample's inputs. Returns its class, or the target of a regression.
  std::function<float(std::uint64_t sample, float* inputs)> read = {};
  // Fails if a file has changed, so that read() may have given other data. Call it before you use
  // what you have computed from the samples, and while no other thread reads.
  std::function<Status()> check_unchanged = [] { return Status{}; };

  bool is_regression() const { return outputs == 1; }
};
// Gives each pixel as a model sees it: (pixel / 255 - mean) / deviation, by channel.
Examples examples_of(std::shared_ptr<const Dataset> data);
// Reads one half of a built-in data set, as load() does.
Result<Examples> load_examples(std::string_view name, const std::string& path, Split split);

// Describes the formula of examples_of() in Python's spelling, for the user of a saved model.
std::string describe_inputs(const DataSource& source);

// --- The formats, on bytes. Views point into the bytes; nothing is copied before it is checked.

struct IdxView {
  std::vector<std::uint32_t> sizes;  // Slowest dimension first.
  std::span<const std::uint8_t> data;
};
// Parses unsigned bytes in 1 to 4 dimensions. The data must fill the rest of the file exactly.
Result<IdxView> parse_idx(std::span<const std::uint8_t> bytes);

// Appends the records to images and labels.
Status parse_cifar(std::span<const std::uint8_t> bytes, Format format, const Shape& shape,
                   std::int64_t classes, Dataset& into);

// The content of a gzip file, which is exactly `size` bytes long.
Result<std::vector<std::uint8_t>> unzip(std::span<const std::uint8_t> bytes, std::uint64_t size);

}  // namespace paceline::trainers
