#include "paceline/trainers/catalog/data.h"

#include <algorithm>
#include <array>
#include <filesystem>
#include <fstream>
#include <limits>
#include <memory>
#include <numeric>
#include <optional>
#include <system_error>
#include <utility>

#include <zlib.h>

#include "paceline/base/check.h"
#include "paceline/base/hash.h"
#include "paceline/base/random.h"
#include "paceline/base/text.h"

namespace paceline::trainers {
namespace {

namespace fs = std::filesystem;

constexpr std::uint64_t kCifarBytes = 3 * 32 * 32;

std::vector<DataFile> idx_files(const std::string& prefix, std::uint64_t samples,
                                std::string images_sha256, std::string labels_sha256) {
  return {{prefix + "-images-idx3-ubyte", 16 + samples * 28 * 28, std::move(images_sha256)},
          {prefix + "-labels-idx1-ubyte", 8 + samples, std::move(labels_sha256)}};
}

DataSource mnist() {
  return {
      .name = "mnist",
      .doc = "handwritten digits, 28 x 28 grey, 10 classes",
      .source = "LeCun et al. 1998",
      .fix = "put MNIST's four files (train-images-idx3-ubyte.gz ...) there, packed or not",
      .default_path = "",
      .format = Format::Idx,
      .shape = {1, 28, 28},
      .classes = 10,
      .train_samples = 60000,
      .test_samples = 10000,
      .mean = {0.1307F},
      .deviation = {0.3081F},
      .train = idx_files("train", 60000,
                         "ba891046e6505d7aadcbbe25680a0738ad16aec93bde7f9b65e87a2fc25776db",
                         "65a50cbbf4e906d70832878ad85ccda5333a97f0f4c3dd2ef09a8a9eef7101c5"),
      .test = idx_files("t10k", 10000,
                        "0fa7898d509279e482958e8ce81c8e77db3f2f8254e26661ceb7762c4d494ce7",
                        "ff7bcfd416de33731a308c3f266cc351222c34898ecbeaf847f06e48f7ec33f2"),
  };
}

DataSource fashion_mnist() {
  return {
      .name = "fashion_mnist",
      .doc = "articles of clothing, 28 x 28 grey, 10 classes",
      .source = "Xiao, Rasul and Vollgraf 2017",
      .fix =
          "apt-get install dataset-fashion-mnist, or download the four files from "
          "https://github.com/zalandoresearch/fashion-mnist and add --set data.path=FOLDER",
      .default_path = "/usr/share/datasets/fashion-mnist",
      .format = Format::Idx,
      .shape = {1, 28, 28},
      .classes = 10,
      .train_samples = 60000,
      .test_samples = 10000,
      .mean = {0.2860F},
      .deviation = {0.3530F},
      .train = idx_files("train", 60000,
                         "c59f468a2f672dc815687fe0f83887768d799fd8a3f3276145d20f83aa44d888",
                         "bad3541b69d912435c50bb6ba87bec294ff4f6a2e1246121d8633921760443d9"),
      .test = idx_files("t10k", 10000,
                        "5b4141f0afbad91edebe8549f8fcffe087ea10ca49f1dbef5c9a5cd8815ce37b",
                        "0402a96d92fd2663957122ceb108a494c5af83dab82d92729df917d7dec38c34"),
  };
}

DataSource cifar10() {
  constexpr std::uint64_t kBatch = 10000 * (1 + kCifarBytes);
  return {
      .name = "cifar10",
      .doc = "photographs, 32 x 32 colour, 10 classes",
      .source = "Krizhevsky 2009",
      .fix = "unpack cifar-10-binary.tar.gz (https://www.cs.toronto.edu/~kriz/cifar.html) there",
      .default_path = "",
      .format = Format::Cifar10,
      .shape = {3, 32, 32},
      .classes = 10,
      .train_samples = 50000,
      .test_samples = 10000,
      .mean = {0.4914F, 0.4822F, 0.4465F},
      .deviation = {0.2470F, 0.2435F, 0.2616F},
      .train = {{"data_batch_1.bin", kBatch,
                 "cee916563c9f80d84e3cc88e17fdc0941787f1244f00a67874d45b261883ada5"},
                {"data_batch_2.bin", kBatch,
                 "a591ca11fa1708a91ee40f54b3da4784ccd871ecf2137de63f51ada8b3fa57ed"},
                {"data_batch_3.bin", kBatch,
                 "bbe8596564c0f86427f876058170b84dac6670ddf06d79402899d93ceea26f67"},
                {"data_batch_4.bin", kBatch,
                 "014e562d6e23c72197cc727519169a60359f5eccd8945ad5a09d710285ff4e48"},
                {"data_batch_5.bin", kBatch,
                 "755304fc0b379caeae8c14f0dac912fbc7d6cd469eb67a1029a08a39453a9add"}},
      .test = {{"test_batch.bin", kBatch,
                "8e2eb146ae340b09e24670f29cabc6326dba54da8789dab6768acf480273f65b"}},
  };
}

// Copies of CIFAR-10 as image files have another order, and JPEG changes their pixels.
DataSource cifar10_copy() {
  DataSource source = cifar10();
  source.name = "cifar10_copy";
  source.doc = "files in the format of cifar10, whose checksums are not checked";
  source.fix = "`make reproduce DATA=FOLDER` writes these files from folders of images";
  for (DataFile& file : source.train) file.sha256.clear();
  for (DataFile& file : source.test) file.sha256.clear();
  return source;
}

DataSource cifar100() {
  constexpr std::uint64_t kRecord = 2 + kCifarBytes;
  return {
      .name = "cifar100",
      .doc = "photographs, 32 x 32 colour, 100 classes (the fine labels)",
      .source = "Krizhevsky 2009",
      .fix = "unpack cifar-100-binary.tar.gz (https://www.cs.toronto.edu/~kriz/cifar.html) there",
      .default_path = "",
      .format = Format::Cifar100,
      .shape = {3, 32, 32},
      .classes = 100,
      .train_samples = 50000,
      .test_samples = 10000,
      .mean = {0.5071F, 0.4865F, 0.4409F},
      .deviation = {0.2673F, 0.2564F, 0.2762F},
      .train = {{"train.bin", 50000 * kRecord,
                 "f31298fc616915fa142368359df1c4ca2ae984d6915ca468b998a5ec6aeebf29"}},
      .test = {{"test.bin", 10000 * kRecord,
                "d8b1e6b7b3bee4020055f0699b111f60b1af1e262aeb93a0b659061746f8224a"}},
  };
}

DataSource synthetic() {
  return {
      .name = "synthetic",
      .doc = "generated points of 10 classes, three clusters each, shown as 8 x 8 grey images",
      .source = "Paceline",
      .fix = "nothing to get: it is generated",
      .default_path = "",
      .format = Format::Generated,
      .shape = {1, 8, 8},
      .classes = 10,
      .train_samples = 8000,
      .test_samples = 2000,
      .mean = {0.4989F},
      .deviation = {0.2763F},
      .train = {},
      .test = {},
  };
}

// --- The generated data set. It uses only integers, so it is the same on every machine.
//
// Each class has three clusters in kDimensions dimensions. A linear model cannot separate the
// classes, but a hidden layer can. A sample is a point of a cluster, mapped to the pixels by a
// fixed linear map, plus noise. The clusters overlap, so no model gets every sample right. With
// batches of 32, learning rate 0.05 and 15 epochs, softmax ends at 74%, mlp_small at 92% and mlp at
// 94%. mlp_small needs 6 epochs for 90%.

constexpr std::uint64_t kSyntheticSeed = 2021;
constexpr std::size_t kDimensions = 20;
constexpr std::size_t kClusters = 3;  // per class
constexpr std::int64_t kMapEntry = 8;
constexpr std::int64_t kCentre = 60;
constexpr std::int64_t kSpread = 20;      // bound of each of 4 summands; the sum is about normal
constexpr std::int64_t kPixelNoise = 60;  // bound of each of 2 summands
constexpr unsigned kMapShift = 4;         // the map's entries are sixteenths

std::int64_t sum_of(Rng& rng, int draws, std::int64_t bound) {
  std::int64_t sum = 0;
  for (int i = 0; i < draws; ++i) sum += rng.between(-bound, bound);
  return sum;
}

std::vector<std::int64_t> drawn(Rng rng, std::size_t count, std::int64_t bound) {
  std::vector<std::int64_t> values(count);
  for (auto& value : values) value = rng.between(-bound, bound);
  return values;
}

void generate(const DataSource& source, Split split, Dataset& into) {
  const Rng root(kSyntheticSeed);
  const auto pixels = static_cast<std::size_t>(source.shape.size());
  const auto classes = static_cast<std::size_t>(source.classes);
  const auto map = drawn(root.stream("map"), pixels * kDimensions, kMapEntry);
  const auto centres = drawn(root.stream("centres"), classes * kClusters * kDimensions, kCentre);
  const bool train = split == Split::Train;
  Rng rng = root.stream(train ? "train" : "test");
  const std::uint64_t samples = train ? source.train_samples : source.test_samples;
  into.images.reserve(samples * pixels);
  for (std::uint64_t i = 0; i < samples; ++i) {
    const std::uint64_t label = rng.below(classes);
    const std::size_t cluster = label * kClusters + rng.below(kClusters);
    std::array<std::int64_t, kDimensions> point{};
    for (std::size_t k = 0; k < kDimensions; ++k) {
      point[k] = centres[cluster * kDimensions + k] + sum_of(rng, 4, kSpread);
    }
    for (std::size_t pixel = 0; pixel < pixels; ++pixel) {
      const auto* row = map.data() + pixel * kDimensions;
      const auto seen = std::inner_product(point.begin(), point.end(), row, std::int64_t{0});
      const std::int64_t grey = 128 + (seen >> kMapShift) + sum_of(rng, 2, kPixelNoise);
      into.images.push_back(static_cast<std::uint8_t>(std::clamp<std::int64_t>(grey, 0, 255)));
    }
    into.labels.push_back(static_cast<std::uint8_t>(label));
  }
}

// --- Files

struct Found {
  std::string path;
  bool packed = false;
  std::uint64_t bytes = 0;  // on disk
};

std::optional<std::uint64_t> regular_file(const fs::path& path) {
  std::error_code error;
  if (!fs::is_regular_file(path, error)) return std::nullopt;
  const auto size = fs::file_size(path, error);
  if (error) return std::nullopt;
  return size;
}

Result<std::string> folder_of(const DataSource& source, const std::string& path) {
  const std::string& folder = path.empty() ? source.default_path : path;
  if (folder.empty()) {
    return invalid(cat("no path is given for the data set ", source.name),
                   "set data.path to the folder that holds its files");
  }
  std::error_code error;
  if (!fs::is_directory(folder, error)) {
    return fail(Code::NotFound,
                cat(folder, fs::exists(folder, error) ? " is not a folder" : " does not exist",
                    ": the data set ", source.name, " should be there"),
                source.fix);
  }
  return folder;
}

// CIFAR's archives unpack into a subfolder, so we look there too.
std::vector<fs::path> places(const DataSource& source, const fs::path& folder) {
  if (source.format == Format::Cifar10) return {folder, folder / "cifar-10-batches-bin"};
  if (source.format == Format::Cifar100) return {folder, folder / "cifar-100-binary"};
  return {folder};
}

Result<Found> find_file(const DataSource& source, const std::string& folder, const DataFile& file) {
  for (const fs::path& place : places(source, folder)) {
    const fs::path plain = place / file.name;
    if (const auto size = regular_file(plain)) return Found{plain.string(), false, *size};
    const fs::path packed = place / (file.name + ".gz");
    if (source.format != Format::Idx) continue;
    if (const auto size = regular_file(packed)) return Found{packed.string(), true, *size};
  }
  return fail(Code::NotFound,
              cat(folder, " holds no ", file.name, source.format == Format::Idx ? "(.gz)" : "",
                  " of the data set ", source.name),
              source.fix);
}

tl::unexpected<Error> damaged(const DataSource& source, const std::string& path,
                              const std::string& what) {
  return fail(Code::Corruption, cat(path, ": ", what, " (data set ", source.name, ")"),
              cat("get the file again: ", source.fix));
}

tl::unexpected<Error> unreadable(const std::string& path) {
  return fail(Code::Refused, cat("cannot read ", path), "check its permissions");
}

Status check_file(const DataSource& source, const Found& found, const DataFile& file) {
  constexpr std::uint64_t kMinGzip = 18;
  if (!found.packed) {
    if (found.bytes == file.bytes) return {};
    return damaged(source, found.path, cat("is ", found.bytes, " bytes instead of ", file.bytes));
  }
  if (found.bytes < kMinGzip) return damaged(source, found.path, "is too short for a gzip file");
  // A gzip file ends with the size of its content, modulo 2^32.
  std::array<char, 4> tail{};
  std::ifstream in(found.path, std::ios::binary);
  in.seekg(-4, std::ios::end);
  if (!in.read(tail.data(), tail.size())) return unreadable(found.path);
  std::uint32_t size = 0;
  for (std::size_t i = 4; i-- > 0;) size = size << 8 | static_cast<std::uint8_t>(tail[i]);
  if (size == static_cast<std::uint32_t>(file.bytes)) return {};
  return damaged(source, found.path,
                 cat("is cut off or another file: its end does not name ", file.bytes, " bytes"));
}

struct Content {
  std::string path;
  std::vector<std::uint8_t> bytes;
};

// Reads one file and verifies its content.
Result<Content> read_one(const DataSource& source, const std::string& folder,
                         const DataFile& file) {
  const auto found = find_file(source, folder, file);
  if (!found) return fail(found.error());
  const std::string& path = found->path;
  // A packed file exceeds its content by at most gzip's overhead, which is below 64 kB here.
  if (found->packed && found->bytes > file.bytes + (1 << 16)) {
    return damaged(source, path, cat("is bigger than the ", file.bytes, " bytes in it"));
  }
  if (auto checked = check_file(source, *found, file); !checked) return fail(checked.error());
  std::vector<std::uint8_t> bytes(found->bytes);
  std::ifstream in(path, std::ios::binary);
  if (!in.read(reinterpret_cast<char*>(bytes.data()), static_cast<std::streamsize>(bytes.size()))) {
    return unreadable(path);
  }
  if (found->packed) {
    auto unpacked = unzip(bytes, file.bytes);
    if (!unpacked) return damaged(source, path, unpacked.error().what);
    bytes = std::move(*unpacked);
  }
  if (!file.sha256.empty() && sha256_hex(std::as_bytes(std::span(bytes))) != file.sha256) {
    return damaged(source, path, "its content does not match the published SHA-256");
  }
  return Content{path, std::move(bytes)};
}

Status check_labels(std::span<const std::uint8_t> labels, std::int64_t classes) {
  const auto bad =
      std::ranges::find_if(labels, [&](std::uint8_t label) { return label >= classes; });
  if (bad == labels.end()) return {};
  return fail(Code::Corruption, cat("sample ", bad - labels.begin(), " has the label ", *bad,
                                    " but there are ", classes, " classes"));
}

std::string sizes_text(std::span<const std::uint32_t> sizes) { return join_each(sizes, " x "); }

Status load_idx(const DataSource& source, const std::string& folder,
                const std::vector<DataFile>& files, Dataset& into) {
  const auto images = read_one(source, folder, files.at(0));
  if (!images) return fail(images.error());
  const auto labels = read_one(source, folder, files.at(1));
  if (!labels) return fail(labels.error());
  const auto image_view = parse_idx(images->bytes);
  if (!image_view) return damaged(source, images->path, image_view.error().what);
  const auto label_view = parse_idx(labels->bytes);
  if (!label_view) return damaged(source, labels->path, label_view.error().what);

  const std::vector<std::uint32_t>& sizes = image_view->sizes;
  if (sizes.size() != 3 || sizes[1] != source.shape.height || sizes[2] != source.shape.width) {
    return damaged(source, images->path,
                   cat("holds ", sizes_text(sizes), " values instead of images of ",
                       source.shape.height, " x ", source.shape.width));
  }
  if (label_view->sizes.size() != 1 || label_view->sizes[0] != sizes[0]) {
    return damaged(
        source, labels->path,
        cat("holds ", sizes_text(label_view->sizes), " labels for ", sizes[0], " images"));
  }
  if (const auto checked = check_labels(label_view->data, source.classes); !checked) {
    return damaged(source, labels->path, checked.error().what);
  }
  into.images.assign(image_view->data.begin(), image_view->data.end());
  into.labels.assign(label_view->data.begin(), label_view->data.end());
  return {};
}

Status load_cifar(const DataSource& source, const std::string& folder,
                  const std::vector<DataFile>& files, Dataset& into) {
  for (const DataFile& file : files) {
    const auto content = read_one(source, folder, file);
    if (!content) return fail(content.error());
    if (const auto parsed =
            parse_cifar(content->bytes, source.format, source.shape, source.classes, into);
        !parsed) {
      return damaged(source, content->path, parsed.error().what);
    }
  }
  return {};
}

}  // namespace

std::span<const DataSource> data_sources() {
  static const std::array<DataSource, 6> sources{mnist(),        fashion_mnist(), cifar10(),
                                                 cifar10_copy(), cifar100(),      synthetic()};
  return sources;
}

Result<const DataSource*> find_data(std::string_view name) {
  std::vector<std::string> names;
  for (const DataSource& source : data_sources()) {
    if (source.name == name) return &source;
    names.push_back(source.name);
  }
  const std::string near = nearest(name, names);
  return invalid(cat("no data set is called \"", name, "\""),
                 near.empty() ? cat("there are ", join(names)) : cat("did you mean ", near, "?"));
}

Status check_files(const DataSource& source, const std::string& path) {
  if (!source.has_files()) return {};
  const auto folder = folder_of(source, path);
  if (!folder) return fail(folder.error());
  for (const auto* files : {&source.train, &source.test}) {
    for (const DataFile& file : *files) {
      const auto found = find_file(source, *folder, file);
      if (!found) return fail(found.error());
      if (auto checked = check_file(source, *found, file); !checked) return checked;
    }
  }
  return {};
}

Status check_files(std::string_view name, const std::string& path) {
  const auto source = find_data(name);
  return source ? check_files(**source, path) : fail(source.error());
}

Result<Dataset> load(const DataSource& source, const std::string& path, Split split) {
  Dataset data{.shape = source.shape,
               .classes = source.classes,
               .mean = source.mean,
               .deviation = source.deviation};
  if (!source.has_files()) {
    generate(source, split, data);
    return data;
  }
  const auto folder = folder_of(source, path);
  if (!folder) return fail(folder.error());
  const auto& files = split == Split::Train ? source.train : source.test;
  const Status loaded = source.format == Format::Idx ? load_idx(source, *folder, files, data)
                                                     : load_cifar(source, *folder, files, data);
  if (!loaded) return fail(loaded.error());
  return data;
}

Examples examples_of(std::shared_ptr<const Dataset> data) {
  // For each channel, a table of all pixel values.
  std::vector<std::array<float, 256>> levels(data->mean.size());
  for (std::size_t channel = 0; channel < levels.size(); ++channel) {
    const float scale = 1 / (data->deviation[channel] * 255);
    const float shift = -data->mean[channel] / data->deviation[channel];
    for (std::size_t pixel = 0; pixel < levels[channel].size(); ++pixel) {
      levels[channel][pixel] = static_cast<float>(pixel) * scale + shift;
    }
  }
  const auto read = [data, levels](std::uint64_t sample, float* to) {
    PACELINE_CHECK(sample < data->size(), "the sample is one of the set");
    const auto pixels = static_cast<std::size_t>(data->shape.height * data->shape.width);
    const std::uint8_t* from = data->images.data() + sample * pixels * levels.size();
    for (const auto& level : levels) {
      to = std::transform(from, from + pixels, to, [&](std::uint8_t x) { return level[x]; });
      from += pixels;
    }
    return static_cast<float>(data->labels[sample]);
  };
  return {data->shape, data->classes, data->size(), read};
}

Result<Examples> load_examples(std::string_view name, const std::string& path, Split split) {
  const auto source = find_data(name);
  if (!source) return fail(source.error());
  return load(**source, path, split).map([](Dataset data) {
    return examples_of(std::make_shared<const Dataset>(std::move(data)));
  });
}

std::string describe_inputs(const DataSource& source) {
  const auto list = [](const std::vector<float>& values) {
    return cat("[", join_each(values, ", ", [](double value) { return fixed(value, 4); }), "]");
  };
  return cat("(pixel / 255 - mean) / deviation, by channel: mean = ", list(source.mean),
             ", deviation = ", list(source.deviation), "; float32 [n, ", source.shape.channels,
             ", ", source.shape.height, ", ", source.shape.width, "]");
}

Result<IdxView> parse_idx(std::span<const std::uint8_t> bytes) {
  constexpr std::uint8_t kUnsignedByte = 0x08;
  if (bytes.size() < 4) return fail(Code::Corruption, "is too short for an IDX header");
  if (bytes[0] != 0 || bytes[1] != 0 || bytes[2] != kUnsignedByte || bytes[3] < 1 || bytes[3] > 4) {
    return fail(Code::Corruption, "is not an IDX file of unsigned bytes");
  }
  const std::size_t header = 4 + std::size_t{4} * bytes[3];
  if (bytes.size() < header) return fail(Code::Corruption, "ends within its IDX header");
  IdxView view{.sizes = {}, .data = bytes.subspan(header)};
  std::uint64_t want = 1;
  for (std::size_t at = 4; at < header; at += 4) {
    const std::uint32_t size = std::uint32_t{bytes[at]} << 24 | std::uint32_t{bytes[at + 1]} << 16 |
                               std::uint32_t{bytes[at + 2]} << 8 | bytes[at + 3];
    view.sizes.push_back(size);
    // Both factors are below 2^32 while want does not exceed what the file can hold.
    want = want > std::numeric_limits<std::uint32_t>::max() ? want : want * size;
  }
  if (want != view.data.size()) {
    return fail(Code::Corruption, cat("its header announces ", sizes_text(view.sizes), " bytes, ",
                                      view.data.size(), " follow"));
  }
  return view;
}

Status parse_cifar(std::span<const std::uint8_t> bytes, Format format, const Shape& shape,
                   std::int64_t classes, Dataset& into) {
  const std::size_t labels = format == Format::Cifar100 ? 2 : 1;
  const auto pixels = static_cast<std::size_t>(shape.size());
  const std::size_t record = labels + pixels;
  if (bytes.empty() || bytes.size() % record != 0) {
    return fail(Code::Corruption,
                cat("its ", bytes.size(), " bytes are not a multiple of the record size ", record));
  }
  std::vector<std::uint8_t> found;
  for (std::size_t at = 0; at < bytes.size(); at += record) found.push_back(bytes[at + labels - 1]);
  if (auto checked = check_labels(found, classes); !checked) return checked;
  into.labels.insert(into.labels.end(), found.begin(), found.end());
  into.images.reserve(into.images.size() + found.size() * pixels);
  for (std::size_t at = labels; at < bytes.size(); at += record) {
    const auto image = bytes.subspan(at, pixels);
    into.images.insert(into.images.end(), image.begin(), image.end());
  }
  return {};
}

Result<std::vector<std::uint8_t>> unzip(std::span<const std::uint8_t> bytes, std::uint64_t size) {
  constexpr int kGzipOnly = 16 + MAX_WBITS;
  constexpr std::uint64_t kMax = std::uint64_t{1} << 30;  // zlib counts in 32 bits.
  // Deflate compresses at most 1032 to 1. Do not allocate more than the file can hold.
  if (size > kMax || bytes.size() > kMax || size / 1032 > bytes.size()) {
    return fail(Code::Corruption, "is too short or too long for the content it should have");
  }
  z_stream stream{};
  if (inflateInit2(&stream, kGzipOnly) != Z_OK) return fail(Code::Refused, "zlib does not start");
  const auto end = [](z_stream* s) { inflateEnd(s); };
  const std::unique_ptr<z_stream, decltype(end)> owner(&stream, end);
  std::vector<std::uint8_t> content(size + 1);  // One more byte reveals excess data.
  stream.next_in = const_cast<Bytef*>(bytes.data());
  stream.avail_in = static_cast<uInt>(bytes.size());
  stream.next_out = content.data();
  stream.avail_out = static_cast<uInt>(content.size());
  const int status = inflate(&stream, Z_FINISH);
  if (stream.total_out > size) {
    return fail(Code::Corruption, cat("unpacks to more than ", size, " bytes"));
  }
  if (status != Z_STREAM_END) {
    return fail(Code::Corruption, stream.avail_in == 0 ? "is a gzip file that is cut off"
                                                       : "is not a valid gzip file");
  }
  if (stream.total_out != size) {
    return fail(Code::Corruption, cat("unpacks to ", stream.total_out, " bytes instead of ", size));
  }
  if (stream.avail_in != 0) return fail(Code::Corruption, "has bytes after its gzip stream");
  content.resize(size);
  return content;
}

}  // namespace paceline::trainers
