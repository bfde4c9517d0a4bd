#pragma once

#include <cstdint>
#include <list>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/result.h"

// A sum of gradients needs every worker, so one straggler holds up the step. Leaving the straggler
// out would change the gradient. A gradient code gives each partition to several workers, so that
// the first answers already contain the whole sum. For example, three workers send g1/2 + g2, g2 -
// g3 and g1/2 + g3, and any two of these give g1 + g2 + g3. The price is computation: to do without
// any s workers, at least s + 1 must compute each partition.
namespace paceline::coding {

// n workers compute the gradients of k partitions so that any n - s of them give the sum.
struct CodeShape {
  std::uint32_t workers = 1;     // n
  std::uint32_t partitions = 1;  // k
  std::uint32_t stragglers = 0;  // s: the most workers that may be missing
  std::uint32_t load = 1;        // d: the most partitions that one worker has
  std::uint32_t components = 1;  // m: a payload has 1/m of a gradient's values
  bool operator==(const CodeShape&) const = default;
};

// The values are in row-major order.
struct Coefficients {
  std::size_t rows = 0;
  std::size_t columns = 0;
  std::vector<double> values;
  double at(std::size_t row, std::size_t column) const { return values[row * columns + column]; }
  bool operator==(const Coefficients&) const = default;
};

// Lists the workers that answered, in ascending order and without repetition.
using Survivors = std::span<const std::uint32_t>;

// A linear gradient code cuts each partition's gradient into m components of equal length and pads
// the last one with zeros. A worker's payload is a weighted sum of the components of its
// partitions. A component of the sum over all partitions is a weighted sum of the survivors'
// payloads (algorithms: Tandon et al. 2017, Ye and Abbe 2018).
//
// Every code gives these guarantees:
//   (1) Every set of at least n - s survivors is decodable. An approximate code gives an estimate.
//   (2) For any other set, can_decode() is true exactly if the sum is in the span of its payloads.
//   (3) The same (spec, workers, seed) gives the same coefficients on every machine of a run, so
//       the processes send only the seed, not the coefficients.
//   (4) Making a code fails if its worst decode error would exceed the tolerance. The error message
//       gives the numbers.
// The class is not thread-safe, because decoding_of() caches its solutions.
class GradientCode {
 public:
  // `assignment` lists each worker's partitions. `encoding` has the layout of encoding_of().
  GradientCode(std::string spec, CodeShape shape,
               std::vector<std::vector<std::uint32_t>> assignment,
               std::vector<std::vector<double>> encoding);
  virtual ~GradientCode() = default;
  GradientCode(const GradientCode&) = delete;
  GradientCode& operator=(const GradientCode&) = delete;

  // Returns the spec with all options, as the registry parses it: "ye_abbe:s=1,d=3".
  std::string spec() const { return spec_; }
  // Returns whether the sum is in the span of the survivors' payloads. This costs O(n) if the
  // placement alone decides it. Otherwise it costs a rank computation.
  virtual bool can_decode(Survivors survivors) const = 0;

  // Returns true if the decoded result may differ from the exact sum.
  virtual bool is_approximate() const { return false; }

  // Returns the workers of each group in ascending order, or nothing if the code has no groups.
  // Each group has its own partitions. The decoding weights of a group's members decode the sum
  // over that group's partitions alone.
  virtual std::span<const std::vector<std::uint32_t>> groups() const { return {}; }
  // A code without groups counts as one group.
  std::uint32_t partitions_in_group() const {
    return groups().empty() ? shape().partitions : shape().load;
  }

  const CodeShape& shape() const { return shape_; }
  // Returns the partitions that `worker` (< n) computes, in ascending order.
  std::span<const std::uint32_t> partitions_of(std::uint32_t worker) const {
    return assignment_[worker];
  }
  // Entry [h * m + c] is the weight of component c of the h-th partition of partitions_of(worker).
  std::span<const double> encoding_of(std::uint32_t worker) const { return encoding_[worker]; }
  // Returns m rows with one column per survivor. Component c of the sum is row c times their
  // payloads. The code solves each set once, in float64, and caches the last kKept sets. Fails if
  // `survivors` is not a valid set or cannot be decoded.
  Result<std::shared_ptr<const Coefficients>> decoding_of(Survivors survivors);
  // Returns how much decoding amplifies the rounding of the payloads, compared with an uncoded sum
  // of independent gradients. It is the largest value, over the sets checked at construction, of
  // sqrt(sum over survivors i of (decode weight of i * |encoding of i|)^2 / k).
  // The relative error of a decoded sum is about this factor times the rounding error.
  double worst_amplification() const { return worst_amplification_; }

  static constexpr std::size_t kKept = 1024;

 protected:
  // Requires can_decode(survivors).
  virtual Result<Coefficients> solve(Survivors survivors) const = 0;
  void set_worst_amplification(double worst) { worst_amplification_ = worst; }

 private:
  using Key = std::vector<std::uint32_t>;
  struct Kept {
    Key survivors;
    std::shared_ptr<const Coefficients> coefficients;
  };

  std::string spec_;
  CodeShape shape_;
  std::vector<std::vector<std::uint32_t>> assignment_;
  std::vector<std::vector<double>> encoding_;
  double worst_amplification_ = 1;
  std::list<Kept> kept_;  // Most recently used first.
  std::map<Key, std::list<Kept>::iterator> known_;
};

}  // namespace paceline::coding
