#include "paceline/core/push/gradient_work.h"

#include <algorithm>

#include "paceline/base/finite.h"
#include "paceline/base/random.h"
#include "paceline/base/text.h"

namespace paceline::core {

std::uint64_t batch_seed(std::uint64_t seed, std::uint64_t begin) {
  return Rng(seed).stream("batch", begin).next();
}

Result<GradientResult> GradientWork::operator()(GradientSource& source, std::uint64_t begin,
                                                std::uint64_t count,
                                                std::span<const Payload> parameters,
                                                std::span<const std::span<float>> gradient,
                                                const std::atomic<bool>& cancelled) {
  if (cancelled) return fail(Code::Cancelled, "nobody wants this gradient any more");
  task_.samples.resize(count);
  for (std::uint64_t i = 0; i < count; ++i) task_.samples[i] = order_.sample_at(begin + i);
  task_.parameters.clear();
  for (const Payload& shard : parameters) task_.parameters.push_back(floats(shard));
  task_.gradient.assign(gradient.begin(), gradient.end());
  task_.seed = batch_seed(seed_, begin);
  task_.cancelled = &cancelled;
  auto result = source.gradient(task_);
  if (!result) return result;
  if (!result->is_finite) {
    result->is_finite = std::ranges::all_of(gradient, [](auto shard) { return is_finite(shard); });
  }
  if (*result->is_finite) return result;
  return fail(Code::InvalidArgument,
              cat(kNotFinite, " (loss ", static_cast<double>(result->loss), ")"),
              "a smaller optimizer.lr may help");
}

}  // namespace paceline::core
