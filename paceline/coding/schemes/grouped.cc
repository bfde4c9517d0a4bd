#include <algorithm>
#include <map>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/coding/codes.h"
#include "paceline/coding/frames.h"
#include "paceline/coding/groups.h"
#include "paceline/coding/linear_code.h"
#include "paceline/coding/placement.h"

namespace paceline::coding {
namespace {

// Largest amplification in a group. It keeps float32 rounding (at most 6e-8, mean 2e-8) below 1e-6.
constexpr double kMaxOfGroup = 30;
constexpr double kMaxWeights = 1e7;  // for all workers together: 80 MB
constexpr double kPlainSum[] = {1};

// Maps each place in the inner code to the first of the group's survivors that has this place. A
// worker beyond the first d has the same place as the worker d positions before it.
std::map<std::uint32_t, std::size_t> speakers(const std::vector<std::uint32_t>& there,
                                              std::uint32_t load) {
  std::map<std::uint32_t, std::size_t> first;
  for (std::size_t i = 0; i < there.size(); ++i) first.try_emplace(there[i] % load, i);
  return first;
}

class Grouped final : public GradientCode {
 public:
  // The members of a group encode the group's sum with `inner`. If `inner` is null (m = 1), they
  // send the sum itself.
  Grouped(std::string spec, CodeShape shape, std::vector<std::vector<std::uint32_t>> groups,
          std::vector<std::vector<std::uint32_t>> assignment,
          std::vector<std::vector<double>> encoding, std::unique_ptr<LinearCode> inner)
      : GradientCode(std::move(spec), shape, std::move(assignment), std::move(encoding)),
        groups_(std::move(groups)),
        inner_(std::move(inner)) {
    if (inner_) set_worst_amplification(std::max(1.0, inner_->worst_amplification()));
  }

  std::span<const std::vector<std::uint32_t>> groups() const override { return groups_; }

  // Each group needs m different places, and any m suffice. The check costs O(n).
  bool can_decode(Survivors survivors) const override {
    return std::ranges::all_of(survivors_of_groups(groups_, survivors), [&](const auto& there) {
      return speakers(there, shape().load).size() >= shape().components;
    });
  }

 private:
  Result<Coefficients> solve(Survivors survivors) const override {
    Coefficients out{shape().components, survivors.size(), {}};
    out.values.resize(out.rows * out.columns);
    std::size_t column = 0;
    for (const auto& there : survivors_of_groups(groups_, survivors)) {
      std::vector<std::uint32_t> places;
      std::vector<std::size_t> columns;
      for (const auto& [place, i] : speakers(there, shape().load)) {
        places.push_back(place);
        columns.push_back(column + i);
      }
      column += there.size();
      if (!inner_) {
        out.values[columns.front()] = 1;
        continue;
      }
      const auto weights = inner_->decoding_of(places);
      if (!weights) return fail(weights.error());
      for (std::size_t c = 0; c < out.rows; ++c) {
        for (std::size_t i = 0; i < places.size(); ++i) {
          out.values[c * out.columns + columns[i]] = (*weights)->at(c, i);
        }
      }
    }
    return out;
  }

  std::vector<std::vector<std::uint32_t>> groups_;
  std::unique_ptr<LinearCode> inner_;
};

// Makes a code of m components on d workers, of which any m suffice. All workers know the group's
// sum, so it counts as one partition. The code uses a harmonic frame because random ones are worse.
std::unique_ptr<LinearCode> make_inner(std::uint32_t load, std::uint32_t components) {
  const Eigen::MatrixXd frame = harmonic_frame(load, components);
  std::vector<std::vector<double>> encoding(load);
  for (std::uint32_t i = 0; i < load; ++i) {
    for (std::uint32_t c = 0; c < components; ++c) encoding[i].push_back(frame(i, c));
  }
  const std::uint32_t stragglers = load - components;
  auto code = std::make_unique<LinearCode>(
      "a group", CodeShape{load, 1, stragglers, 1, components},
      std::vector<std::vector<std::uint32_t>>(load, {0}), std::move(encoding),
      Dual{frame.rightCols(stragglers), frame.leftCols(components).transpose()});
  code->note_worst(code->worst_over(sets_to_try(code->shape(), kThorough, Rng(0)), kMaxOfGroup));
  return code;
}

}  // namespace

Made make_grouped(Options& options, std::uint32_t workers, std::uint64_t) {
  const std::uint32_t stragglers = options.number("s", std::nullopt, 0, kMaxWorkers - 1);
  const std::uint32_t load = options.number("d", stragglers + 1, 1, kMaxWorkers);
  if (auto status = options.finish(); !status) return fail(status.error());
  if (auto status = check_load("grouped", workers, stragglers, load); !status) {
    return fail(status.error());
  }
  return grouped_code(cat("grouped:s=", stragglers, ",d=", load), workers, stragglers, load);
}

Made grouped_code(std::string spec, std::uint32_t workers, std::uint32_t stragglers,
                  std::uint32_t load) {
  const std::uint32_t components = load - stragglers;
  const std::string what = cat(spec, " of ", workers, " workers");
  if (1.0 * workers * load * components > kMaxWeights) {
    return invalid(cat(what, " has ", fixed(1.0 * workers * load * components, 0),
                       " weights (at most ", fixed(kMaxWeights, 0), ")"),
                   "use a smaller d");
  }
  auto inner = components > 1 ? make_inner(load, components) : nullptr;
  const double worst = inner ? inner->worst_amplification() : 1;
  if (!(worst <= kMaxOfGroup)) {
    return invalid(cat(what,
                       " is ill-conditioned: in a bad set of survivors a group magnifies "
                       "rounding ",
                       times(worst), " (at most ", kMaxOfGroup, ")"),
                   cat("use a smaller d, down to d=", stragglers + 1, ", or a smaller s"));
  }
  auto groups = make_groups(workers, load);
  std::vector<std::vector<double>> encoding;
  for (const auto& group : groups) {
    for (std::uint32_t i = 0; i < group.size(); ++i) {
      const auto of_sum = inner ? inner->encoding_of(i % load) : std::span<const double>(kPlainSum);
      std::vector<double>& weights = encoding.emplace_back();
      for (std::uint32_t p = 0; p < load; ++p) {
        weights.insert(weights.end(), of_sum.begin(), of_sum.end());
      }
    }
  }
  const CodeShape shape{workers, static_cast<std::uint32_t>(groups.size()) * load, stragglers, load,
                        components};
  return std::make_unique<Grouped>(std::move(spec), shape, groups, grouped_assignment(groups, load),
                                   std::move(encoding), std::move(inner));
}

Made repetition_code(std::string spec, const std::vector<std::vector<std::uint32_t>>& assignment) {
  const auto bad_groups = invalid(cat(spec, " has invalid groups"));
  if (assignment.empty() || assignment.size() > kMaxWorkers) return bad_groups;
  CodeShape shape{.workers = static_cast<std::uint32_t>(assignment.size())};
  std::vector<std::vector<std::uint32_t>> groups;
  std::vector<std::vector<double>> encoding;
  std::vector<std::uint32_t> covered;
  for (std::uint32_t worker = 0; worker < shape.workers; ++worker) {
    const std::vector<std::uint32_t>& partitions = assignment[worker];
    if (partitions.empty() || !std::ranges::is_sorted(partitions)) return bad_groups;
    if (worker == 0 || partitions != assignment[worker - 1]) {
      groups.emplace_back();
      covered.insert(covered.end(), partitions.begin(), partitions.end());
    }
    groups.back().push_back(worker);
    encoding.emplace_back(partitions.size(), 1);
    shape.load = std::max(shape.load, static_cast<std::uint32_t>(partitions.size()));
  }
  shape.partitions = static_cast<std::uint32_t>(covered.size());
  std::ranges::sort(covered);
  for (std::uint32_t partition = 0; partition < shape.partitions; ++partition) {
    if (covered[partition] != partition) return bad_groups;
  }
  shape.stragglers = shape.workers;
  for (const auto& group : groups)
    shape.stragglers = std::min(shape.stragglers, static_cast<std::uint32_t>(group.size() - 1));
  return std::make_unique<Grouped>(std::move(spec), shape, std::move(groups), assignment,
                                   std::move(encoding), nullptr);
}

}  // namespace paceline::coding
