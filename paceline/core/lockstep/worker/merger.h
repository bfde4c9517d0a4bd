#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "paceline/core/lockstep/exchange/exchange.h"

namespace paceline::core::lockstep {

struct MergePiece {
  PieceFormat format;
  Payload sent;
  Payload mean;
};

// One worker's arithmetic of continuous merging (ADR 22), a relative of CocktailSGD (Wang et al.
// 2023). All workers keep the same weights z, the base. Each script has its own weights x.
//
//   the worker sends s = compress(x - z), and its script goes on
//   the mean m comes back: z += m, and the script gets the correction x += m - s
//
// What compression drops stays in x - z. If the script has not gone on, it gets z itself, and the
// unsent change waits here for the next correction. So all workers reach a barrier with one model.
//
// Invariant: two bases with the same id are equal. Each `vector` has the header of its Layout.
class Merger {
 public:
  std::uint64_t id() const { return id_; }  // 0 without a base.
  std::span<const float> base() const { return base_; }
  bool has_unsent() const { return !unsent_.empty(); }
  void drop_unsent() { unsent_ = std::vector<std::byte>(); }

  // Makes these weights the base. The default id is a hash of them.
  void adopt(std::span<const float> vector, std::optional<std::uint64_t> id = {});
  // Adds one piece of a mean to the base, if it has the id `from`. False: the piece does not fit.
  bool take(const protocol::Merged& merged, const Payload& mean);

  struct Change {
    double norm = 0;    // relative to z
    float largest = 0;  // magnitude
  };
  // Turns x into x - z, and measures its trained weights. Returns null if it is not finite.
  std::optional<Change> to_change(std::span<float> vector, const Layout& layout) const;
  // Adds m - s, and the unsent change. The script has that change from now on.
  void add_correction(std::span<const MergePiece> pieces, std::span<float> vector);
  void to_base(std::span<float> vector);  // Turns x into z, and keeps x - z as unsent.

 private:
  std::vector<float> base_;
  std::uint64_t id_ = 0;
  std::vector<std::byte> unsent_;  // int8
};

}  // namespace paceline::core::lockstep
