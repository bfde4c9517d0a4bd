// Times the Eigen worker's gradient for dense_gradient.py.
//
//   dense_gradient MODEL FEATURES CLASSES BATCH
//
// For each line of its input, the program computes one gradient and prints its CPU seconds.
#include <ctime>
#include <iostream>
#include <numeric>
#include <string>

#include "paceline/base/random.h"
#include "paceline/trainers/eigen/native_source.h"

using namespace paceline;

std::shared_ptr<trainers::Dataset> noise(std::int64_t features, std::int64_t classes,
                                         std::size_t samples) {
  auto data = std::make_shared<trainers::Dataset>(trainers::Dataset{
      .shape = {1, 1, features}, .classes = classes, .mean = {0.5F}, .deviation = {0.3F}});
  Rng rng(1);
  data->images.resize(samples * static_cast<std::size_t>(features));
  for (auto& value : data->images) value = static_cast<std::uint8_t>(rng.below(256));
  data->labels.resize(samples);
  for (auto& label : data->labels)
    label = static_cast<std::uint8_t>(rng.below(static_cast<std::uint64_t>(classes)));
  return data;
}

// A run has two servers by default.
std::vector<std::span<float>> two_shards(std::span<float> flat) {
  return {flat.first(flat.size() / 2), flat.subspan(flat.size() / 2)};
}

int main(int argc, char** argv) {
  if (argc != 5) {
    std::cerr << "usage: dense_gradient MODEL FEATURES CLASSES BATCH\n";
    return 2;
  }
  const std::size_t batch = std::stoul(argv[4]);
  const auto data = noise(std::stol(argv[2]), std::stol(argv[3]), batch);
  const auto source = trainers::make_native(argv[1], data, data, 1).value().gradients;
  std::vector<float> parameters(source->parameter_count());
  std::vector<float> gradient(parameters.size());
  source->initial_parameters(parameters);
  const auto shards = two_shards(parameters);
  core::GradientTask task{.samples = std::vector<std::uint64_t>(batch),
                          .parameters = {shards.begin(), shards.end()},
                          .gradient = two_shards(gradient)};
  std::iota(task.samples.begin(), task.samples.end(), 0);
  for (std::string line; std::getline(std::cin, line);) {
    const std::clock_t began = std::clock();
    if (!source->gradient(task)) return 1;
    std::cout << static_cast<double>(std::clock() - began) / CLOCKS_PER_SEC << std::endl;
  }
}
