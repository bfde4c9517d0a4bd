#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <vector>

// Trains your own C++ model. You compute the gradient of a batch. Paceline chooses the batches,
// runs the optimizer, saves checkpoints and handles the machines.
//
// Link the CMake target Paceline::worker, call run() from main(), and start the program with
// `paceline train run.toml -- ./my_worker`. examples/own_gradient is a complete project.
namespace paceline::worker {

// What a worker program knows about its run.
struct RunInfo {
  std::uint64_t seed = 1;              // run.seed, which all processes of a run share.
  std::string data_path;               // Absolute path from --data or data.path, or empty.
  std::vector<std::string> arguments;  // The words that follow the program on the command line.
  bool is_evaluator = false;           // This process only evaluates, and needs no training data.
};

// Collects the gradient of one table, row by row.
class TableGradient {
 public:
  // Adds `values`, [columns], to the gradient of a row. The optimizer then updates that row, even
  // if its gradient is 0. Throws std::invalid_argument for a wrong row number or a wrong size.
  virtual void add(std::uint64_t row, std::span<const float> values) = 0;

 protected:
  ~TableGradient() = default;
};

// The inputs and the output of one gradient. The spans are valid only during the call.
struct Batch {
  std::span<const float> parameters;       // [parameters] The current values.
  std::span<const std::uint64_t> samples;  // [batch size] Indices below Model::samples.
  // [parameters] Output: the gradient of the mean loss over the samples. It starts as zeros. If the
  // model has tables, it ends in front of the first one.
  std::span<float> gradient;
  std::uint64_t seed = 0;  // Seed for dropout and augmentation. It is the same on every worker.
  // Output: the rest of that gradient, with one entry for each table in the order of
  // Model::tensors.
  std::span<TableGradient* const> tables = {};
};

// Results on held-out data.
struct Metrics {
  double loss = 0;
  std::optional<double> accuracy = {};  // From 0 to 1. A regression leaves it out.
};

// A named, row-major part of the parameters.
struct TensorInfo {
  std::string name;
  std::vector<std::uint64_t> shape;
  // A batch touches only a few rows of a table, such as an embedding. Only those rows are sent and
  // updated. Tables must come last in Model::tensors, and have fewer than 2^31 rows.
  bool is_table = false;
};

// A training set that is spread over the hosts. It is the concatenation of its partitions, so the
// samples of partition k begin at sizes[0] + ... + sizes[k - 1].
struct Partitions {
  std::vector<std::uint64_t> sizes;  // Samples of each partition. The same on all hosts.
  std::vector<std::uint32_t> held;   // Indices of the partitions that this host has, ascending.
};

// A model with its data. Paceline calls its functions from one thread at a time.
struct Model {
  std::vector<float> parameters;  // Initial values. The run takes those of one worker.
  std::uint64_t samples = 0;      // Size of the whole training set, not of one worker's part.
  // Fills Batch::gradient, and returns the mean loss. The run skips a batch that throws or is not
  // finite, and fails if that keeps happening.
  std::function<double(const Batch&)> gradient;

  // Optional: measures these parameters on held-out data.
  std::function<Metrics(std::span<const float> parameters)> evaluate = {};
  // Optional: the parts of `parameters`, in order. They name the tensors of the saved model, and
  // show a low-rank code the matrices. The default is one vector called "parameters".
  std::vector<TensorInfo> tensors = {};
  // Optional: a description of the data, such as its checksum. The saved model keeps this text, and
  // the run refuses a worker or a resume whose text differs.
  std::string inputs = {};
  // Optional: lets a host have only a part of the data. The sizes add up to `samples`, and their
  // number is data.partitions. Each Batch then has samples of the held partitions only.
  Partitions partitions = {};
};

// Runs this process as a worker or as the evaluator, and returns its exit code. It calls `make`
// once. If `make` throws, `paceline train` shows the exception's message.
int run(int argc, char** argv, const std::function<Model(const RunInfo&)>& make);

// Returns the newest saved parameters in a run's folder, such as "runs/latest". Throws
// std::runtime_error if the folder has no intact checkpoint.
std::vector<float> load_parameters(const std::string& run_folder);

}  // namespace paceline::worker
