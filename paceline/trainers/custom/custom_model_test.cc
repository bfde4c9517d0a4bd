#include "paceline/trainers/custom/custom_model.h"

#include <stdexcept>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::worker {
namespace custom_model_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

double add_parameters(const Batch& batch) {
  if (batch.samples.empty()) throw std::runtime_error("no samples");
  for (std::size_t i = 0; i < 3; ++i) batch.gradient[i] += batch.parameters[i];
  return 0.5;
}

Result<runtime::WorkerParts> worker_of(const Model& model) {
  return program_of([&](const RunInfo&) { return model; }).make_worker({});
}

TEST(CustomModel, SeesOneVectorAndAZeroGradientInEachStep) {
  const auto source = worker_of({{0, 0, 0}, 10, add_parameters}).value().source;
  const std::vector<float> first{1};
  const std::vector<float> second{2, 3};
  std::vector<float> gradient(3);
  core::GradientTask task{
      {7}, {first, second}, {std::span(gradient).first(1), std::span(gradient).last(2)}};
  for (int step = 0; step < 2; ++step) {
    EXPECT_EQ(source->gradient(task).value().loss, 0.5);
    EXPECT_THAT(gradient, ElementsAre(1, 2, 3));
  }
  const std::vector<float> whole{4, 5, 6};
  ASSERT_TRUE(source->gradient({{7}, {whole}, {gradient}}));
  EXPECT_EQ(gradient, whole);
  task.samples.clear();
  EXPECT_THAT(source->gradient(task).error().what, HasSubstr("no samples"));
}

TEST(CustomModel, AnIncompleteModelIsAnError) {
  EXPECT_THAT(worker_of({{}, 10, add_parameters}).error().what, HasSubstr("parameters"));
  EXPECT_THAT(worker_of({{0}, 0, add_parameters}).error().what, HasSubstr("samples"));
  EXPECT_THAT(worker_of({{0}, 10, {}}).error().what, HasSubstr("gradient"));
  EXPECT_THAT(worker_of({{0}, 10, add_parameters, {}, {{"w", {2}}}}).error().what,
              HasSubstr("2 values"));
}

}  // namespace custom_model_test
}  // namespace paceline::worker
