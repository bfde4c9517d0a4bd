// A factorization machine that predicts clicks from hashed features (Rendle, "Factorization
// Machines", ICDM 2010). Its table has ten million weights, but a step sends only the rows of the
// features in its batch.
//
// Each line of the data has 1 for a click or else 0, and then any words as its features:
//
//   1 user=17 ad=5 site=3
#include "paceline/worker.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <fstream>
#include <memory>
#include <random>
#include <sstream>
#include <stdexcept>

namespace {

constexpr std::uint64_t kRows = 1'000'000;
constexpr std::uint64_t kColumns = 10;  // A feature's own weight, followed by its factors.
using Row = std::array<float, kColumns>;

struct Impression {
  float click = 0;
  std::vector<std::uint64_t> rows;
};

struct Data {
  std::vector<Impression> train;
  std::vector<Impression> held_out;  // Every tenth line.
};

// FNV-1a. Unlike std::hash, it gives the same rows on all hosts.
std::uint64_t row_of(const std::string& feature) {
  std::uint64_t hash = 0xcbf29ce484222325;
  for (const char letter : feature)
    hash = (hash ^ static_cast<std::uint8_t>(letter)) * 0x100000001b3;
  return hash % kRows;
}

Data read(const std::string& path) {
  Data data;
  std::ifstream file(path);
  std::string line;
  for (std::size_t number = 1; std::getline(file, line); ++number) {
    std::istringstream words(line);
    Impression one;
    if (!(words >> one.click) || (one.click != 0 && one.click != 1))
      throw std::runtime_error(path + ":" + std::to_string(number) + ": expected 0 or 1 first");
    for (std::string feature; words >> feature;) one.rows.push_back(row_of(feature));
    (number % 10 == 0 ? data.held_out : data.train).push_back(std::move(one));
  }
  if (data.held_out.empty()) throw std::runtime_error("expected at least ten lines in " + path);
  return data;
}

// The parameters are the bias, and then the table.
std::span<const float> row_in(std::span<const float> parameters, std::uint64_t row) {
  return parameters.subspan(1 + row * kColumns, kColumns);
}

struct Prediction {
  float probability = 0;
  double loss = 0;
  Row sum = {};  // Sum of the impression's rows.
};

// The score adds the bias, each feature's weight, and the dot product of each two features'
// factors.
Prediction predict(std::span<const float> parameters, const Impression& one) {
  Prediction prediction;
  float score = parameters[0];
  for (const std::uint64_t number : one.rows) {
    const std::span<const float> row = row_in(parameters, number);
    score += row[0];
    for (std::size_t k = 1; k < kColumns; ++k) {
      score += row[k] * prediction.sum[k];
      prediction.sum[k] += row[k];
    }
  }
  prediction.probability = 1 / (1 + std::exp(-score));
  prediction.loss =
      std::max(score, 0.0F) - score * one.click + std::log1p(std::exp(-std::abs(score)));
  return prediction;
}

double add_gradient(const Data& data, const paceline::worker::Batch& batch) {
  const auto count = static_cast<float>(batch.samples.size());
  double loss = 0;
  for (const std::uint64_t sample : batch.samples) {
    const Impression& one = data.train[sample];
    const Prediction prediction = predict(batch.parameters, one);
    const float error = (prediction.probability - one.click) / count;
    batch.gradient[0] += error;
    for (const std::uint64_t number : one.rows) {
      const std::span<const float> row = row_in(batch.parameters, number);
      Row gradient{error};
      for (std::size_t k = 1; k < kColumns; ++k) gradient[k] = error * (prediction.sum[k] - row[k]);
      batch.tables[0]->add(number, gradient);
    }
    loss += prediction.loss;
  }
  return loss / static_cast<double>(count);
}

paceline::worker::Metrics evaluate(const Data& data, std::span<const float> parameters) {
  double loss = 0;
  double correct = 0;
  for (const Impression& one : data.held_out) {
    const Prediction prediction = predict(parameters, one);
    loss += prediction.loss;
    correct += std::round(prediction.probability) == one.click;
  }
  const auto count = static_cast<double>(data.held_out.size());
  return {.loss = loss / count, .accuracy = correct / count};
}

paceline::worker::Model make(const paceline::worker::RunInfo& run) {
  const auto data = std::make_shared<const Data>(read(run.data_path));
  std::vector<float> parameters(1 + kRows * kColumns);
  std::mt19937_64 random(run.seed);
  std::uniform_real_distribution<float> small(-0.01F, 0.01F);
  std::ranges::generate(parameters, [&] { return small(random); });
  return {.parameters = std::move(parameters),
          .samples = data->train.size(),
          .gradient = [data](const auto& batch) { return add_gradient(*data, batch); },
          .evaluate = [data](std::span<const float> values) { return evaluate(*data, values); },
          .tensors = {{.name = "bias", .shape = {1}},
                      {.name = "features", .shape = {kRows, kColumns}, .is_table = true}}};
}

}  // namespace

int main(int argc, char** argv) { return paceline::worker::run(argc, argv, make); }
