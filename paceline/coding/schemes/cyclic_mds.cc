#include <cmath>
#include <complex>
#include <numbers>

#include "paceline/base/text.h"
#include "paceline/coding/codes.h"
#include "paceline/coding/linear_code.h"
#include "paceline/coding/placement.h"

namespace paceline::coding {
namespace {

double angle(std::uint32_t exponent, std::uint32_t workers) {
  return 2 * std::numbers::pi * exponent / workers;
}

// Returns the coefficients, in ascending order, of prod (x - w^e), where w = exp(2 pi i / n) and e
// runs over the s consecutive exponents in the middle of 1 .. n - 1. These exponents are symmetric
// under e -> n - e, so the coefficients are real.
std::vector<double> codeword(std::uint32_t workers, std::uint32_t stragglers,
                             std::uint32_t first_exponent) {
  std::vector<std::complex<double>> product{1};
  for (std::uint32_t i = 0; i < stragglers; ++i) {
    const std::complex<double> root = std::polar(1.0, angle(first_exponent + i, workers));
    product.emplace_back();
    for (std::size_t k = product.size() - 1; k > 0; --k) {
      product[k] = product[k - 1] - root * product[k];
    }
    product[0] *= -root;
  }
  std::vector<double> real;
  for (const auto& coefficient : product) real.push_back(coefficient.real());
  return real;
}

// The payloads vanish at the frequencies where the polynomial vanishes.
Dual dual(std::uint32_t workers, std::uint32_t stragglers, std::uint32_t first_exponent,
          double sum) {
  Dual out{Eigen::MatrixXd(workers, stragglers), Eigen::MatrixXd::Constant(1, workers, 1 / sum)};
  Eigen::Index column = 0;
  for (std::uint32_t e = first_exponent; 2 * e <= workers; ++e) {
    const bool is_alternating = 2 * e == workers;
    const double scale = std::sqrt((is_alternating ? 1.0 : 2.0) / workers);
    for (std::uint32_t i = 0; i < workers; ++i) {
      const double at = angle(e * i % workers, workers);
      out.relations(i, column) = scale * std::cos(at);
      if (!is_alternating) out.relations(i, column + 1) = scale * std::sin(at);
    }
    column += is_alternating ? 1 : 2;
  }
  return out;
}

Made make(std::uint32_t workers, std::uint32_t stragglers) {
  const std::string spec = cat("cyclic_mds:s=", stragglers);
  const CodeShape shape{workers, workers, stragglers, stragglers + 1, 1};
  // The cost of checking the survivor sets.
  const double work = workers * std::pow(stragglers + 1, 3);
  if (auto status = check_work(spec, shape, work); !status) return fail(status.error());
  const std::uint32_t first_exponent = (workers - stragglers + 1) / 2;
  const std::vector<double> word = codeword(workers, stragglers, first_exponent);
  double sum = 0;
  for (const double coefficient : word) sum += coefficient;

  const auto assignment = cyclic_assignment(workers, stragglers + 1);
  std::vector<std::vector<double>> encoding(workers);
  for (std::uint32_t w = 0; w < workers; ++w) {
    for (const std::uint32_t p : assignment[w]) {
      encoding[w].push_back(word[(p + workers - w) % workers]);
    }
  }
  return accept(best_of(1, Rng(0), [&](std::uint32_t, Rng) {
    return std::make_unique<LinearCode>(spec, shape, assignment, encoding,
                                        dual(workers, stragglers, first_exponent, sum));
  }));
}

// Returns an error that suggests the nearby values of n and s that work.
Error refuse_even(std::uint32_t workers, std::uint32_t stragglers) {
  std::vector<std::string> sizes;
  for (const std::uint32_t n : {workers - 1, workers + 1}) {
    if (n > stragglers && n <= kMaxWorkers && make(n, stragglers)) sizes.push_back(cat(n));
  }
  std::vector<std::string> others;
  for (const std::uint32_t s : {stragglers - 1, stragglers + 1}) {  // 0 - 1 wraps to a huge number.
    if (s < workers && make(workers, s)) others.push_back(cat("s=", s));
  }
  std::string known;
  if (!sizes.empty()) known += cat(join(sizes, " or "), " workers, ");
  if (!others.empty()) known += cat(join(others, " or "), ", ");
  return {Code::InvalidArgument,
          cat("cyclic_mds:s=", stragglers, " of ", workers, " workers has an even n - s = ",
              workers - stragglers, ": its coefficients are complex"),
          cat("take ", known, known.empty() ? "" : "or ", "'grouped:s=", stragglers, "'")};
}

}  // namespace

Made make_cyclic_mds(Options& options, std::uint32_t workers, std::uint64_t) {
  const std::uint32_t stragglers = options.number("s", std::nullopt, 0, kMaxWorkers - 1);
  options.expect("d", stragglers + 1);
  if (auto status = options.finish(); !status) return fail(status.error());
  if (auto status = check_load("cyclic_mds", workers, stragglers, stragglers + 1); !status) {
    return fail(status.error());
  }
  if ((workers - stragglers) % 2 == 0) return fail(refuse_even(workers, stragglers));
  return make(workers, stragglers);
}

}  // namespace paceline::coding
