// Runs an update rule on gradients from a file, for test_against_pytorch.py.
//
//   optim_reference INPUT OUTPUT
//
// INPUT: one line of text, then float32 in the machine's order.
//   name size steps, and then pairs such as `momentum 0.9 nesterov 1`
//   parameters [size], rates [steps], gradients [steps, size]
// OUTPUT: the parameters after each step, float32 [steps, size].

#include <algorithm>
#include <cstddef>
#include <fstream>
#include <iostream>
#include <sstream>
#include <string>
#include <vector>

#include "paceline/optim/shard_optimizer.h"

namespace {

using paceline::optim::OptimizerConfig;

std::vector<float> read_floats(std::istream& in, std::size_t count) {
  std::vector<float> out(count);
  in.read(reinterpret_cast<char*>(out.data()), static_cast<std::streamsize>(count * sizeof(float)));
  return out;
}

// Returns false if the line has an unknown option.
bool read_options(const std::string& line, OptimizerConfig& config) {
  std::istringstream in(line);
  const auto options = paceline::optim::all_options();
  for (std::string name; in >> name;) {
    const auto option = std::ranges::find(options, name, &paceline::optim::Option::name);
    if (option == options.end()) return false;
    std::visit([&](auto member) { in >> config.*member; }, option->member);
  }
  return true;
}

int run(std::istream& in, std::ostream& out) {
  OptimizerConfig config;
  std::size_t size = 0;
  std::size_t steps = 0;
  std::string options;
  std::getline(in >> config.name >> size >> steps, options);
  if (!read_options(options, config)) return 2;
  auto parameters = read_floats(in, size);
  const auto rates = read_floats(in, steps);
  auto optimizer = paceline::optim::ShardOptimizer::make({&config, 1}, size, {});
  if (!optimizer) {
    std::cerr << to_string(optimizer.error()) << '\n';
    return 2;
  }
  for (const float rate : rates) {
    const auto gradient = read_floats(in, size);
    optimizer->begin(rate, 1);
    optimizer->move(0, parameters, paceline::optim::Mean(gradient));
    out.write(reinterpret_cast<const char*>(parameters.data()),
              static_cast<std::streamsize>(size * sizeof(float)));
  }
  return in && out ? 0 : 3;
}

}  // namespace

int main(int argc, char** argv) {
  if (argc != 3) {
    std::cerr << "usage: optim_reference INPUT OUTPUT\n";
    return 2;
  }
  std::ifstream in(argv[1], std::ios::binary);
  std::ofstream out(argv[2], std::ios::binary);
  return run(in, out);
}
