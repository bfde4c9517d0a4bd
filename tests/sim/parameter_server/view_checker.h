#pragma once

#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/protocol/messages.h"

namespace paceline::sim {

// Follows the quantized pulls as the servers send them, so it misses none. Each view must lie
// within one rounding of its version. The UpdateChecker lets a worker compute only with such a
// view.
class ViewChecker {
 public:
  // The oracle's values of one shard.
  struct Shard {
    std::uint64_t begin = 0;
    std::span<const float> exact;
  };

  std::string served(Shard shard, std::span<const ShardPart> parts,
                     const protocol::Parameters& head, const Payload& payload);
  bool is_view(Version version, Shard shard, std::span<const float> values) const;
  // These two replace each shard of a model by its counterpart, if a server has sent one.
  std::vector<float> to_exact(Version version, std::vector<float> model) const;
  std::vector<float> to_view(Version version, std::vector<float> model) const;

 private:
  struct View {
    std::uint64_t begin = 0;
    std::vector<float> exact;
    std::vector<float> values;
  };
  using Member = std::vector<float> View::*;
  std::vector<float> replace(Version version, std::vector<float> model, Member from,
                             Member to) const;

  // By the server's process and the view's number.
  std::map<std::pair<std::uint64_t, std::uint64_t>, std::vector<float>> numbered_;
  std::multimap<Version, View> views_;
};

}  // namespace paceline::sim
