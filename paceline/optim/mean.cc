#include "paceline/optim/mean.h"

#include <cstddef>

#include "paceline/base/check.h"

namespace paceline::optim {

Mean::Mean(std::span<const float> gradient, float divisor) : Mean(gradient.size(), divisor) {
  add(gradient, 1);
}

void Mean::add(std::span<const float> gradient, float weight) {
  PACELINE_CHECK(gradient.size() == size_, "all gradients of a mean have its size");
  terms_.push_back({gradient.data(), weight});
}

void Mean::add(std::span<const std::byte> payload, std::span<const kernels::Piece> pieces,
               float weight) {
  const kernels::Piece& last = pieces.back();
  PACELINE_CHECK(last.first + last.count() == size_ && last.offset + last.size() == payload.size(),
                 "the pieces cover the mean and the payload");
  PACELINE_CHECK(pieces_.empty() || pieces_.size() == pieces.size(), "all have the same cuts");
  terms_.push_back({payload.data(), weight, pieces.data()});
  pieces_ = pieces;
  for (const kernels::Piece& piece : pieces)
    decoder_floats_ = std::max(decoder_floats_, piece.decoder_floats());
}

processing::Launch Mean::launch(std::size_t blocks) const {
  return {blocks, size_, kernel().scratch_floats()};
}

void store(processing::Processor& processor, const Mean& mean, std::span<float> out) {
  PACELINE_CHECK(out.size() == mean.size(), "a place for each value");
  std::vector<kernels::Range> ranges;
  mean.cut(0, mean.size(), [&](kernels::Range range) { ranges.push_back(range); });
  const bool streams = processing::should_stream(out.size());
  processor.run(kernels::StoreMean{mean.kernel(), ranges.data(), out.data(), streams},
                mean.launch(ranges.size()));
}

Squares measure(processing::Processor& processor, const Mean& mean,
                std::span<const ShardPart> parts) {
  Squares squares;
  std::vector<kernels::Range> ranges;
  std::vector<double*> sums;  // For each range.
  std::size_t begin = 0;
  const auto add = [&](std::size_t count, double& sum) {
    const std::size_t end = begin + std::min(count, mean.size() - begin);
    mean.cut(begin, end, [&](kernels::Range range) { ranges.push_back(range); });
    sums.resize(ranges.size(), &sum);
    begin = end;
  };
  for (const ShardPart& part : parts)
    add(part.count, is_trained(part.kind) ? squares.trained : squares.others);
  add(mean.size(), squares.trained);

  std::vector<double> of_ranges(ranges.size());
  processor.run(kernels::MeasureMean{mean.kernel(), ranges.data(), of_ranges.data()},
                mean.launch(ranges.size()));
  for (std::size_t i = 0; i < ranges.size(); ++i) *sums[i] += of_ranges[i];
  return squares;
}

void mean_into(std::span<float> out, std::span<const Weighted> gradients, float divisor,
               processing::Processor& processor) {
  PACELINE_CHECK(!gradients.empty(), "a mean is of at least one gradient");
  Mean mean(out.size(), divisor);
  for (const Weighted& each : gradients) mean.add(each.gradient, each.weight);
  store(processor, mean, out);
}

void mean_into(std::span<kernels::Half> out, std::span<const kernels::Term> terms,
               processing::Processor& processor) {
  PACELINE_CHECK(!terms.empty(), "a mean is of at least one gradient");
  processing::Launch launch = processing::launch_over(out.size());
  launch.scratch_floats = kernels::kShortStrip;
  processor.run(kernels::StoreBFloat16Mean{terms.data(), terms.size(), out.data(), out.size()},
                launch);
}

}  // namespace paceline::optim
