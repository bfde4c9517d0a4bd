#include "tests/sim/parameter_server/view_checker.h"

#include <algorithm>
#include <cmath>

#include "paceline/base/text.h"
#include "paceline/parameter_server/quantization/pull_codec.h"

namespace paceline::sim {
namespace {

bool has_bits_of(std::span<const float> a, std::span<const float> b) {
  return std::ranges::equal(std::as_bytes(a), std::as_bytes(b));
}

// The signs keep about 0.57 of the squared distance.
bool is_nearer(std::span<const float> exact, std::span<const float> before,
               std::span<const float> after) {
  double gain = 0;
  for (std::size_t i = 0; i < exact.size(); ++i) {
    gain += std::pow(exact[i] - before[i], 2) - std::pow(exact[i] - after[i], 2);
    gain += std::pow(2e-7F * exact[i], 2);
  }
  return !(gain < 0);
}

bool is_one_rounding(Compression type, std::span<const float> exact, std::span<const float> before,
                     std::span<const float> after) {
  if (type == Compression::LowRank) return is_nearer(exact, before, after);
  float largest = 0;
  for (std::size_t i = 0; i < exact.size(); ++i)
    largest = std::max(largest, std::abs(exact[i] - before[i]));
  const float bound = 1.001F * largest / (type == Compression::Int4 ? 14.0F : 254.0F) + 1e-25F;
  for (std::size_t i = 0; i < exact.size(); ++i) {
    if (std::abs(exact[i] - after[i]) > bound + 2e-7F * std::abs(exact[i])) return false;
  }
  return true;
}

}  // namespace

std::string ViewChecker::served(Shard shard, std::span<const ShardPart> parts,
                                const protocol::Parameters& head, const Payload& payload) {
  const protocol::PullFormat& format = head.format;
  const auto sent = floats(payload).subspan(format.has_exact ? shard.exact.size() : 0);
  std::vector<float> view(sent.begin(), sent.end());
  if (format.base != 0) {
    const parameter_server::PullCodec codec(format.compression, parts);
    view = numbered_.at({format.server_process, format.base});
    for (auto rest = std::as_bytes(sent); !rest.empty(); rest = rest.subspan(codec.size())) {
      const std::vector<float> before = view;
      codec.decode(rest.first(codec.size()), before, view);
      if (rest.size() == codec.size() &&
          !is_one_rounding(format.compression.type, shard.exact, before, view))
        return cat("invariant 2: a quantized pull is too far from version ", head.version);
    }
  }
  const auto [known, is_new] = numbered_.try_emplace({format.server_process, format.view}, view);
  if (!has_bits_of(known->second, view)) return "invariant 2: two different views have one number";
  if (is_new)
    views_.emplace(head.version, View{shard.begin, {shard.exact.begin(), shard.exact.end()}, view});
  return {};
}

bool ViewChecker::is_view(Version version, Shard shard, std::span<const float> values) const {
  const auto [first, last] = views_.equal_range(version);
  return std::any_of(first, last, [&](const auto& entry) {
    const View& view = entry.second;
    return view.begin == shard.begin && has_bits_of(view.exact, shard.exact) &&
           has_bits_of(view.values, values);
  });
}

std::vector<float> ViewChecker::to_exact(Version version, std::vector<float> model) const {
  return replace(version, std::move(model), &View::values, &View::exact);
}

std::vector<float> ViewChecker::to_view(Version version, std::vector<float> model) const {
  return replace(version, std::move(model), &View::exact, &View::values);
}

// A run that goes back has a version twice. Then the later view counts.
std::vector<float> ViewChecker::replace(Version version, std::vector<float> model, Member from,
                                        Member to) const {
  const std::vector<float> given = model;
  for (auto [entry, last] = views_.equal_range(version); entry != last; ++entry) {
    const View& view = entry->second;
    if (has_bits_of(std::span(given).subspan(view.begin, view.exact.size()), view.*from))
      std::ranges::copy(view.*to, std::span(model).subspan(view.begin).begin());
  }
  return model;
}

}  // namespace paceline::sim
