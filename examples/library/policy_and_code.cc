// Asks a policy when a worker may continue, and decodes a sum of gradients without one worker.
#include <chrono>
#include <cstdlib>
#include <iostream>
#include <span>
#include <vector>

#include "paceline/coding/encode.h"
#include "paceline/coding/registry.h"
#include "paceline/sync/registry.h"

template <typename T>
T value_or_exit(paceline::Result<T> result) {
  if (result) return std::move(*result);
  std::cerr << to_string(result.error()) << '\n';
  std::exit(1);
}

void ask_a_policy() {
  using namespace paceline::sync;
  using namespace std::chrono_literals;
  const auto policy = value_or_exit(make_policy("ssp:1"));
  const paceline::WorkerId fast{0};
  const paceline::WorkerId slow{1};
  const Event events[] = {
      {0s, Joined{fast}},
      {0s, Joined{slow}},
      {1s, Pushed{{.worker = fast, .step = 0}}},
      {2s, Pushed{{.worker = fast, .step = 1}}},
      {3s, Pushed{{.worker = slow, .step = 0}}},
  };
  for (const Event& event : events) {
    const Decision decision = policy->step(event);
    std::cout << event.now / 1s << " s: updates " << decision.apply.size() << ", released [";
    for (const paceline::WorkerId worker : decision.release) std::cout << ' ' << worker.value;
    std::cout << " ]\n";
  }
}

void encode_and_decode() {
  using namespace paceline::coding;
  const auto code = value_or_exit(make_code("crc:s=1", /*workers=*/3, /*seed=*/1));
  const std::vector<float> gradients[] = {{1, 2}, {10, 20}, {100, 200}};  // One for each partition.
  const std::size_t size = gradients[0].size();

  // Each worker encodes the gradients of its own partitions.
  std::vector<float> payloads[3];
  for (std::uint32_t worker = 0; worker < 3; ++worker) {
    std::vector<std::span<const float>> own;
    for (const auto partition : code->partitions_of(worker)) own.emplace_back(gradients[partition]);
    payloads[worker].resize(component_length(size, code->shape().components));
    encode<float>(*code, worker, own, payloads[worker]);
  }

  // The server hears only from workers 0 and 2.
  const std::uint32_t survivors[] = {0, 2};
  const std::span<const float> received[] = {payloads[0], payloads[2]};
  const auto decoding = value_or_exit(code->decoding_of(survivors));
  std::vector<float> sum(size);
  decode<float>(*decoding, received, sum);
  std::cout << "sum without worker 1: " << sum[0] << ' ' << sum[1] << '\n';
}

int main() {
  ask_a_policy();
  encode_and_decode();
}
