#pragma once

#include <cstdint>
#include <list>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/result.h"

namespace paceline::coding {

// n workers compute the gradients of k partitions so that any n - s of them give the sum.
struct CodeShape {
  std::uint32_t workers = 1;     // n
  std::uint32_t partitions = 1;  // k
  std::uint32_t stragglers = 0;  // s: any so many may be missing
  std::uint32_t load = 1;        // d: partitions of the worker that has most
  std::uint32_t components = 1;  // m: a payload has 1/m of a gradient's numbers
  bool operator==(const CodeShape&) const = default;
};

// Row-major.
struct Coefficients {
  std::size_t rows = 0;
  std::size_t columns = 0;
  std::vector<double> values;
  double at(std::size_t row, std::size_t column) const { return values[row * columns + column]; }
  bool operator==(const Coefficients&) const = default;
};

// Those who answered, ascending, without repetition.
using Survivors = std::span<const std::uint32_t>;

// A linear gradient code. Each partition's gradient is cut into m components of equal length, the
// last padded with zeros. A worker's payload is a weighted sum of the components of its partitions;
// a component of the sum over all partitions is a weighted sum of the survivors' payloads
// (algorithms: Tandon et al. 2017, Ye and Abbe 2018).
//
// What every code promises:
//   (1) every set of at least n - s survivors is decodable; of an approximate code, to an estimate;
//   (2) can_decode() of any other set is exactly "the sum is in the span of what they sent";
//   (3) the same (spec, workers, seed) gives the same coefficients on every machine of a run, so
//       that nothing but the seed travels;
//   (4) it is refused when made, with its numbers, if its worst decode error would pass tolerance.
// Not thread-safe: decoding() keeps what it solved.
class GradientCode {
 public:
  // assignment: of each worker; encoding: as encoding_of() gives it.
  GradientCode(CodeShape shape, std::vector<std::vector<std::uint32_t>> assignment,
               std::vector<std::vector<double>> encoding);
  virtual ~GradientCode() = default;
  GradientCode(const GradientCode&) = delete;
  GradientCode& operator=(const GradientCode&) = delete;

  // As the registry parses it, all options written out: "ye_abbe:s=1,d=3".
  virtual std::string spec() const = 0;
  // Is the sum in the span of what they sent? O(n) where the placement says it, else a rank.
  virtual bool can_decode(Survivors survivors) const = 0;

  // True: what it decodes need not be the sum.
  virtual bool is_approximate() const { return false; }

  // Where groups of workers have partitions of their own: the workers of each, ascending. What a
  // decoding gives the members of a group decodes the sum over that group's partitions alone.
  // Empty: the placement is not grouped.
  virtual std::span<const std::vector<std::uint32_t>> groups() const { return {}; }

  const CodeShape& shape() const { return shape_; }
  // Ascending: the partitions that this worker computes. worker: < n.
  std::span<const std::uint32_t> partitions_of(std::uint32_t worker) const {
    return assignment_[worker];
  }
  // [h * m + c]: the weight of component c of the h-th partition of partitions_of(worker).
  std::span<const double> encoding_of(std::uint32_t worker) const { return encoding_[worker]; }
  // m rows, a column each survivor: component c of the sum is row c times their payloads. Solved
  // once a set, in float64; the last kKept sets are remembered. Errors: the set cannot be decoded,
  // or is none.
  Result<std::shared_ptr<const Coefficients>> decoding_of(Survivors survivors);
  // By how much decoding magnifies the rounding of the payloads, beside an uncoded sum of
  // independent gradients, in the worst survivor set that the check at making saw: the largest
  // sqrt(sum over survivors i of (decode weight of i * |encoding of i|)^2 / k). The relative error
  // of a decoded sum is about that times the rounding.
  double worst_amplification() const { return worst_amplification_; }

  static constexpr std::size_t kKept = 1024;

 protected:
  // Only for a set that can_decode().
  virtual Result<Coefficients> solve(Survivors survivors) const = 0;
  void set_worst_amplification(double worst) { worst_amplification_ = worst; }

 private:
  using Key = std::vector<std::uint32_t>;
  struct Kept {
    Key survivors;
    std::shared_ptr<const Coefficients> coefficients;
  };

  CodeShape shape_;
  std::vector<std::vector<std::uint32_t>> assignment_;
  std::vector<std::vector<double>> encoding_;
  double worst_amplification_ = 1;
  std::list<Kept> kept_;  // the last used first
  std::map<Key, std::list<Kept>::iterator> known_;
};

}  // namespace paceline::coding
