// Linear regression on a file with lines "x1,x2,y". It needs no LibTorch.
#include "paceline/worker.h"

#include <array>
#include <fstream>

paceline::worker::Model make(const paceline::worker::RunInfo& run) {
  std::vector<std::array<float, 3>> rows;
  std::ifstream file(run.data_path);
  char comma;
  for (float a, b, y; file >> a >> comma >> b >> comma >> y;) rows.push_back({a, b, y});
  if (!file.eof()) throw std::runtime_error("expected lines x1,x2,y in " + run.data_path);
  const auto gradient = [rows](const paceline::worker::Batch& batch) {
    const auto w = batch.parameters;
    const auto n = static_cast<float>(batch.samples.size());
    double loss = 0;
    for (const auto sample : batch.samples) {
      const std::array x{rows[sample][0], rows[sample][1], 1.0F};
      const float error = w[0] * x[0] + w[1] * x[1] + w[2] - rows[sample][2];
      for (std::size_t i = 0; i < 3; ++i) batch.gradient[i] += 2 * error * x[i] / n;
      loss += error * error / n;
    }
    return loss;
  };
  return {.parameters = {0, 0, 0}, .samples = rows.size(), .gradient = gradient};
}

int main(int argc, char** argv) { return paceline::worker::run(argc, argv, make); }
