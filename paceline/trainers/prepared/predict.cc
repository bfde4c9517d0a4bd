#include "paceline/trainers/prepared/predict.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/finite.h"
#include "paceline/base/text.h"
#include "paceline/trainers/prepared/image_source.h"
#include "paceline/trainers/prepared/part_files.h"
#include "paceline/trainers/tabular/encoder.h"

namespace paceline::trainers {
namespace {

using Take = std::function<Status(const Prediction&)>;
using Warn = std::function<void(const std::string&)>;

std::vector<float> softmax_of(std::span<const float> logits) {
  const double max = std::ranges::max(logits);
  double sum = 0;
  for (const float logit : logits) sum += std::exp(logit - max);
  std::vector<float> shares;
  for (const float logit : logits)
    shares.push_back(static_cast<float>(std::exp(logit - max) / sum));
  return shares;
}

// Collects samples, because a model is much faster on many at once.
class Batcher {
 public:
  Batcher(const Schema& schema, const Predictor& model, const Take& take)
      : schema_(schema),
        model_(model),
        take_(take),
        width_(static_cast<std::size_t>(schema.input_shape().size())) {}

  // `name` is the sample's path if `is_file`, or else its place.
  Status add(std::span<const float> inputs, std::string name, bool is_file) {
    constexpr std::size_t kMaxValues = 1U << 18U;
    inputs_.insert(inputs_.end(), inputs.begin(), inputs.end());
    samples_.emplace_back(std::move(name), is_file);
    return samples_.size() == kMaxPredictions || inputs_.size() >= kMaxValues ? flush() : Status{};
  }

  Status flush() {
    if (samples_.empty()) return {};
    const auto outputs = model_(inputs_);
    if (!outputs) return fail(outputs.error());
    const auto count = static_cast<std::size_t>(schema_.outputs());
    std::span<const float> rest = *outputs;
    for (const auto& [name, is_file] : samples_) {
      if (auto ok = pass_on(rest.first(count), name, is_file); !ok) return ok;
      rest = rest.subspan(count);
    }
    inputs_.clear();
    samples_.clear();
    return {};
  }

  std::size_t width() const { return width_; }

 private:
  Status pass_on(std::span<const float> outputs, const std::string& name, bool is_file) const {
    constexpr double kMaxFloat = 3e38;
    const double restored = schema_.target.restored(outputs.front());
    if (!is_finite(outputs) || std::abs(restored) > kMaxFloat) {
      return fail(Code::Corruption, "the model's output is not finite",
                  "check this sample for extreme values, and the training for divergence", name);
    }
    Prediction prediction{.file = is_file ? name : "", .value = static_cast<float>(restored)};
    if (!schema_.is_regression()) {
      prediction.value = static_cast<float>(std::ranges::max_element(outputs) - outputs.begin());
      prediction.probabilities = softmax_of(outputs);
    }
    return take_(prediction);
  }

  const Schema& schema_;
  const Predictor& model_;
  const Take& take_;
  std::size_t width_;
  std::vector<float> inputs_;  // [samples, width]
  std::vector<std::pair<std::string, bool>> samples_;
};

void warn_of_cells(const RowEncoder& encoder, const Warn& warn) {
  constexpr std::size_t kMaxNamed = 10;
  std::vector<ColumnNote> notes = encoder.notes();
  std::ranges::stable_sort(notes, std::greater{}, &ColumnNote::is_warning);
  for (const ColumnNote& note : std::span(notes).first(std::min(notes.size(), kMaxNamed)))
    warn(cat("column ", quoted_cell(note.column), ": ", note.text));
  if (notes.size() > kMaxNamed)
    warn(cat("such cells are also in ", counted(notes.size() - kMaxNamed, "other column")));
}

Status predict_rows(const Schema& schema, const std::string& path, const CsvFormat& format,
                    Batcher& batcher, const Warn& warn) {
  const auto opened = open_rows(path, format, csv_hints(schema));
  if (!opened) return fail(opened.error());
  RowReader& rows = **opened;
  auto encoder = RowEncoder::bind(schema, rows, path);
  if (!encoder) return fail(encoder.error());
  if (schema.has_header != rows.has_header()) {
    warn(cat(schema.has_header ? path + " has" : "the training file had",
             " no header, so the columns must be in the order of the training file"));
  }
  std::vector<float> codes(schema.features.size());
  std::vector<float> inputs(batcher.width());
  while (true) {
    const auto has_row = rows.next();
    if (has_row && !*has_row) break;
    Status encoded = has_row ? encoder->encode(rows, codes) : fail(has_row.error());
    if (!encoded) return batcher.flush().and_then([&] { return encoded; });
    expand(schema.features, codes.data(), inputs.data());
    if (auto ok = batcher.add(inputs, rows.place(), false); !ok) return ok;
  }
  warn_of_cells(*encoder, warn);
  return batcher.flush();
}

Status predict_images(const ImageInputs& inputs, const std::string& path, Batcher& batcher,
                      const Warn& warn) {
  const auto opened = open_images(path);
  if (!opened) return fail(opened.error());
  const ImageSource& images = **opened;
  if (auto ok = images.check(inputs); !ok) return ok;
  std::vector<float> pixels(batcher.width());
  std::uint64_t corrupt = 0;
  for (std::uint64_t i = 0; i < images.size(); ++i) {
    if (const Status read = images.read(i, inputs, pixels); !read) {
      // A gap would shift the predictions of an array, whose images have no names.
      if (!images.has_files() || images.size() == 1) return read;
      warn(to_string(read.error()));
      ++corrupt;
      continue;
    }
    standardize(inputs, pixels);
    if (auto ok = batcher.add(pixels, images.name(i), images.has_files()); !ok) return ok;
  }
  if (auto ok = batcher.flush(); !ok || corrupt == 0) return ok;
  return fail(Code::Corruption, cat("no prediction for ", counted(corrupt, "corrupt image")),
              "all other images have one", path);
}

}  // namespace

Status predict(const Schema& schema, const Predictor& model, const std::string& path,
               const CsvFormat& format, const Take& take, const Warn& warn) {
  Batcher batcher(schema, model, take);
  return schema.image ? predict_images(*schema.image, path, batcher, warn)
                      : predict_rows(schema, path, format, batcher, warn);
}

}  // namespace paceline::trainers
