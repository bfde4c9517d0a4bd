#include "paceline/experiments/training.h"

#include <algorithm>
#include <atomic>
#include <ctime>
#include <future>
#include <span>
#include <system_error>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/launch/load_config.h"
#include "paceline/os/cores.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/eigen/native_source.h"

namespace paceline::experiments {
namespace {

constexpr const char* kExample = R"(
[model]
name = "mlp_small"
[data]
name = "synthetic"
[train]
samples = 160000
batch_size = 32
target_accuracy = 0.88
eval_every_samples = 800
[optimizer]
lr = 0.4
momentum = 0.0
schedule = { name = "cosine", warmup = 0.05 }
)";

// The setting of `make reproduce` with one slow worker. The learning rate is BSP's best.
constexpr const char* kFashionMnist = R"(
[model]
name = "mlp_small"
[data]
name = "fashion_mnist"
[train]
epochs = 3
batch_size = 128
target_accuracy = 0.84
eval_every_samples = 10000
[optimizer]
lr = 0.064
momentum = 0.9
weight_decay = 0.0005
schedule = { name = "cosine", warmup = 0.05 }
[cluster]
workers = 4
step_floor_ms = [1000, 1000, 1000, 3000]
)";

// Both halves have all classes, even if the samples are sorted by class.
SharedData every_second_sample(const trainers::Dataset& all, std::size_t first) {
  trainers::Dataset half{
      .shape = all.shape, .classes = all.classes, .mean = all.mean, .deviation = all.deviation};
  const auto pixels = static_cast<std::size_t>(all.shape.size());
  for (std::size_t i = first; i < all.size(); i += 2) {
    const auto image = std::span(all.images).subspan(i * pixels, pixels);
    half.images.insert(half.images.end(), image.begin(), image.end());
    half.labels.push_back(all.labels[i]);
  }
  return std::make_shared<const trainers::Dataset>(std::move(half));
}

Result<SharedData> load_shared(const trainers::DataSource& source, const std::string& path,
                               trainers::Split split) {
  auto data = trainers::load(source, path, split);
  if (!data) return fail(data.error());
  return std::make_shared<const trainers::Dataset>(std::move(*data));
}

// Returns whether --set changes `key`, which may also be a table such as "model".
bool sets(const launch::ConfigArgs& args, std::string_view key) {
  return std::ranges::any_of(args.set, [&](const std::string& each) {
    const auto read = store::parse_override(each);
    return read && (read->key == key || read->key.starts_with(cat(key, ".")));
  });
}

void side_by_side(std::uint32_t threads, std::size_t count,
                  const std::function<void(std::size_t)>& work) {
  std::atomic<std::size_t> next{0};
  const auto take = [&] {
    try {
      for (std::size_t i = next++; i < count; i = next++) work(i);
    } catch (...) {
      next = count;
      throw;
    }
  };
  std::vector<std::future<void>> others;  // Their destructors wait.
  try {
    while (others.size() + 1 < std::min<std::size_t>(threads, count)) {
      others.push_back(std::async(std::launch::async, take));
    }
  } catch (const std::system_error&) {  // The threads that did start do all the work.
  }
  take();
  for (std::future<void>& other : others) other.get();
}

double thread_seconds() {
  timespec now{};
  clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
  return static_cast<double>(now.tv_sec) + static_cast<double>(now.tv_nsec) * 1e-9;
}

}  // namespace

Result<Training> training_of(const store::RunSpec& config, const launch::ConfigArgs& args,
                             const FindTorch& find_torch, bool validates) {
  if (!config.model.program.empty()) {
    return invalid("the simulator cannot train a custom worker program",
                   "name one of `paceline list models`", "model.program");
  }
  if (!config.data.is_builtin()) {
    return invalid("the simulator cannot train on a table or on own images",
                   "name one of `paceline list datasets`, or use `paceline train`", "data.name");
  }
  if (auto ok = launch::check_data(config); !ok) return fail(ok.error());
  const trainers::DataSource& data = **trainers::find_data(config.data.name);
  const auto make = trainers::is_native(config.model.name, data.shape, data.classes)
                        ? Result<MakeSources>(trainers::make_native)
                        : find_torch(config);
  if (!make) return fail(make.error());
  const auto train_data = load_shared(data, config.data.path, trainers::Split::Train);
  if (!train_data) return fail(train_data.error());
  const auto test_data = load_shared(data, config.data.path, trainers::Split::Test);
  if (!test_data) return fail(test_data.error());
  const auto evaluated_on = [&](const SharedData& samples) {
    return std::bind_front(*make, config.model.name, *train_data, samples);
  };
  Training training{.run = store::coordinator_options(config),
                    .dataset_size = data.train_samples,
                    .make = evaluated_on(*test_data),
                    // A model that the user names also sets the size of the transfers.
                    .is_example = args.config.empty() && !sets(args, "model")};
  training.run.has_staleness_guard = false;  // A comparison must show each policy's own result.
  if (validates) {
    training.make = evaluated_on(every_second_sample(**test_data, 0));
    training.make_validation = evaluated_on(every_second_sample(**test_data, 1));
  }
  return training;
}

Result<store::RunSpec> load_task(const launch::ConfigArgs& args) {
  if (args.config == "fashion_mnist") return launch::load_config_text(kFashionMnist, args);
  return launch::load_config(args);
}

Result<store::RunSpec> example_config(const launch::ConfigArgs& args) {
  return launch::load_config_text(kExample, args);
}

Machine machine_of(std::uint32_t threads) {
  if (threads == 0) threads = os::usable_cores();
  return {.run_all = std::bind_front(side_by_side, threads), .processor_seconds = thread_seconds};
}

}  // namespace paceline::experiments
