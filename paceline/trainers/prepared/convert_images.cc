// Images are read once. Their pixels are stored as they are, and the schema gets each channel's
// mean and standard deviation at the end.

#include <algorithm>
#include <cctype>
#include <cmath>
#include <map>
#include <set>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/trainers/prepared/conversion.h"
#include "paceline/trainers/prepared/image_source.h"
#include "paceline/trainers/tabular/decoding.h"

namespace paceline::trainers {
namespace {

struct LabeledImages {
  Input input;       // It has one path.
  std::size_t file;  // The path's index among those of the user's input.
  std::unique_ptr<ImageSource> images;
  std::vector<std::optional<float>> targets = {};  // [images] Empty for an image without a label.
};

// ---- labels from folders ----

Result<std::vector<std::string>> classes_of(const LabeledImages& set, const std::string& encoding) {
  std::vector<std::string> classes;
  for (std::uint64_t i = 0; i < set.images->size(); ++i) {
    const auto below =
        std::filesystem::path(set.images->name(i)).lexically_relative(set.input.path());
    if (!below.has_parent_path()) {
      return fail(Code::Corruption, "this image is in no class",
                  "give a folder with one subfolder for each class", set.images->name(i));
    }
    const auto name = decode_text(below.begin()->string(), encoding, set.images->name(i));
    if (!name) return fail(name.error());
    classes.push_back(*name);
  }
  return classes;
}

// Many data sets have folders such as train/cat and test/cat. Their top folder would give a model
// that tells training images from test images.
Status check_class_folders(std::span<const std::string> labels, const std::filesystem::path& top) {
  constexpr std::size_t kMaxParts = 4;
  const auto find_word = [&](std::vector<std::string_view> words) {
    return std::ranges::find_if(labels, [&](std::string label) {
      for (char& c : label) c = static_cast<char>(std::tolower(static_cast<unsigned char>(c)));
      label += '/';
      return std::ranges::any_of(words, [&](auto word) { return label.find(word) != label.npos; });
    });
  };
  if (labels.size() <= kMaxParts) {
    const auto train = find_word({"train"});
    const auto other = find_word({"test", "valid", "val/"});
    if (train != labels.end() && other != labels.end() && train != other) {
      return invalid(
          cat("the subfolders ", *train, " and ", *other, " are not classes"),
          cat("use --data ", (top / *train).string(), " --validation ", (top / *other).string()),
          top.string());
    }
  }
  if (labels.size() >= 2 && labels.size() <= kMaxClasses) return {};
  return fail(Code::Corruption, cat("expected 2 to ", kMaxClasses, " classes, got ", labels.size()),
              "give a folder with one subfolder for each class", top.string());
}

Status label_by_folders(const Conversion& conversion, std::span<LabeledImages> sets,
                        Manifest& manifest) {
  Schema& schema = manifest.schema;
  if (!conversion.data.target.empty() || conversion.data.task == store::LearningTask::Regression) {
    return invalid("the subfolders of an image folder are its classes",
                   "leave out --target and --task", conversion.data.path);
  }
  std::vector<std::vector<std::string>> classes;  // [sets, images]
  std::set<std::string> distinct;
  for (const LabeledImages& set : sets) {
    auto own = classes_of(set, conversion.data.encoding);
    if (!own) return fail(own.error());
    distinct.insert(own->begin(), own->end());
    classes.push_back(std::move(*own));
  }
  if (!conversion.schema) {
    schema.target.name = "class";
    schema.labels.assign(distinct.begin(), distinct.end());
    sort_labels(schema.labels);
    if (auto ok = check_class_folders(schema.labels, conversion.data.path); !ok) return ok;
    manifest.notes.push_back(
        {schema.target.name, cat("target: classification into ", schema.labels.size(),
                                 " classes: ", quoted_names(schema.labels, 5))});
  }
  std::map<std::string, float> index_of;
  for (const std::string& label : schema.labels)
    index_of.emplace(label, static_cast<float>(index_of.size()));
  for (std::size_t i = 0; i < sets.size(); ++i) {
    for (const std::string& label : classes[i]) {
      if (!index_of.contains(label)) return unknown_class(label, schema, sets[i].input.path());
      sets[i].targets.emplace_back(index_of[label]);
    }
  }
  return {};
}

// ---- labels from arrays ----

Status for_each_target(const LabeledImages& set,
                       const std::function<Status(const RowReader&)>& visit) {
  if (!set.input.target.ends_with(".npy")) {
    return invalid("an array of images needs an array of targets", "add --target FILE.npy",
                   set.input.path());
  }
  const auto targets = open_targets(set.input.target);
  if (!targets) return fail(targets.error());
  std::uint64_t count = 0;
  for (; (*targets)->next().value_or(false); ++count) {
    if (auto ok = visit(**targets); !ok) return ok;
  }
  if (count == set.images->size()) return {};
  return fail(Code::Corruption, cat("expected ", set.images->size(), " targets, got ", count),
              "save one target for each image", set.input.target);
}

Status profile_targets(const store::RunSpec::Data& data, std::span<const LabeledImages> sets,
                       Manifest& manifest) {
  manifest.schema.missing = list_of_names(data.missing);
  const CellReader cells(manifest.schema.missing);
  TargetProfile profile({"target"}, target_type(data.task));
  for (const LabeledImages& set : sets) {
    Splitter splitter = set.input.splitter;
    const Status read = for_each_target(set, [&](const RowReader& rows) {
      profile.add(rows, 0, cells.read(rows, 0), splitter.next() == Split::Train);
      return Status{};
    });
    if (!read) return read;
  }
  const auto note = profile.decide(manifest.schema);
  if (!note) return fail_at(note.error(), data.target);
  manifest.notes.push_back(*note);
  return {};
}

Status label_by_arrays(const Conversion& conversion, std::span<LabeledImages> sets,
                       Manifest& manifest) {
  if (auto ok = conversion.schema ? Status{} : profile_targets(conversion.data, sets, manifest);
      !ok)
    return ok;
  for (LabeledImages& set : sets) {
    TargetEncoder encoder(manifest.schema, outliers_of(conversion, set.input));
    const Status read = for_each_target(set, [&](const RowReader& rows) {
      return encoder.encode(rows, 0).map([&](std::optional<float> t) { set.targets.push_back(t); });
    });
    if (!read) return read;
    std::ranges::copy(encoder.notes(), std::back_inserter(manifest.notes));
  }
  return {};
}

// ---- pixels ----

class ChannelMoments {
 public:
  explicit ChannelMoments(std::int64_t channels)
      : sums_(static_cast<std::size_t>(channels)), squares_(sums_) {}

  void add(std::span<const float> pixels) {
    const std::size_t area = pixels.size() / sums_.size();
    count_ += static_cast<double>(area);
    for (std::size_t channel = 0; channel < sums_.size(); ++channel) {
      for (const double pixel : pixels.subspan(channel * area, area)) {
        sums_[channel] += pixel;
        squares_[channel] += pixel * pixel;
      }
    }
  }

  void write_to(ImageInputs& image) const {
    for (std::size_t channel = 0; channel < sums_.size(); ++channel) {
      const double mean = sums_[channel] / std::max(count_, 1.0);
      const double variance = squares_[channel] / std::max(count_, 1.0) - mean * mean;
      image.mean.push_back(mean);
      image.scale.push_back(variance > 1e-30 ? std::sqrt(variance) : 1);
    }
  }

 private:
  std::vector<double> sums_;
  std::vector<double> squares_;
  double count_ = 0;
};

// A few corrupt images are left out and named. With more, the input as a whole is wrong.
Status note_corrupt(std::span<const Error> errors, std::uint64_t images, Manifest& manifest) {
  constexpr std::size_t kMaxNamed = 1000;
  if (errors.size() > std::max<std::uint64_t>(images / 10, 1)) {
    Error first = errors.front();
    first.what += cat(". In all, ", errors.size(), " of ", images, " images cannot be read");
    return fail(first);
  }
  for (const Error& error : errors.first(std::min(errors.size(), kMaxNamed)))
    manifest.notes.push_back({error.where, cat("left out: ", error.what), true});
  return {};
}

std::uint64_t count_held_out(std::span<const LabeledImages> sets) {
  std::uint64_t count = 0;
  for (const LabeledImages& set : sets) {
    Splitter splitter = set.input.splitter;
    for (std::uint64_t i = 0; i < set.images->size(); ++i) {
      if (splitter.next() == Split::Test) ++count;
    }
  }
  return count;
}

Result<Manifest> write_images(const Conversion& conversion, std::span<LabeledImages> sets,
                              Manifest manifest) {
  ImageInputs& inputs = *manifest.schema.image;
  PartWriters writers(conversion, manifest.schema, count_held_out(sets));
  ChannelMoments moments(inputs.shape.channels);
  std::vector<float> pixels(static_cast<std::size_t>(inputs.shape.size()));
  for (auto& [input, file, images, targets] : sets) {
    if (auto ok = images->check(inputs); !ok) return fail(ok.error());
    std::vector<Error> corrupt;
    for (std::uint64_t i = 0; i < images->size(); ++i) {
      conversion.on_progress("decoding the images",
                             static_cast<double>(i) / static_cast<double>(images->size()));
      const Split split = input.splitter.next();
      if (!targets[i]) continue;
      if (const Status read = images->read(i, inputs, pixels); !read) {
        corrupt.push_back(read.error());
        continue;
      }
      if (split == Split::Train) moments.add(pixels);
      if (auto ok = writers.add(split, file, pixels, *targets[i]); !ok) return fail(ok.error());
    }
    if (auto ok = note_corrupt(corrupt, images->size(), manifest); !ok) return fail(ok.error());
  }
  if (!conversion.schema) moments.write_to(inputs);
  return writers.finish(std::move(manifest));
}

}  // namespace

Result<Manifest> convert_images(const Conversion& conversion) {
  const auto inputs = inputs_of(conversion);
  if (!inputs) return fail(inputs.error());
  std::vector<LabeledImages> sets;
  for (const Input& input : *inputs) {
    for (std::size_t file = 0; file < input.paths.size(); ++file) {
      const std::string& path = input.paths[file];
      auto images = open_images(path);
      if (!images) return fail(images.error());
      if (!sets.empty() && (*images)->has_files() != sets.front().images->has_files()) {
        return invalid("the data mixes folders of images with arrays", "give only one kind", path);
      }
      const Input single{{path}, input.target, input.splitter, input.is_validation};
      sets.push_back({single, file, std::move(*images)});
    }
  }
  const ImageSource& first = *sets.front().images;
  Manifest manifest{.schema = conversion.schema.value_or(Schema{})};
  const Status labeled =
      (first.has_files() ? label_by_folders : label_by_arrays)(conversion, sets, manifest);
  if (!labeled) return fail(labeled.error());
  if (!conversion.schema) {
    const auto proposed = first.propose(conversion.data.image_size, [&](double share) {
      conversion.on_progress("measuring the range of the 16-bit images", share);
    });
    if (!proposed) return fail(proposed.error());
    manifest.schema.image = *proposed;
    manifest.notes.push_back(
        {"pixels", cat(to_string(proposed->shape), " (--set data.image_size=N changes the size)")});
    if (proposed->white_level > 0)
      manifest.notes.push_back({"pixels", cat("16-bit values from 0 to ", proposed->white_level)});
  }
  return write_images(conversion, sets, std::move(manifest));
}

}  // namespace paceline::trainers
