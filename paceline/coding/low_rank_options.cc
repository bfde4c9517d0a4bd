#include "paceline/coding/low_rank_options.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/coding/options.h"

namespace paceline::coding {
namespace {

constexpr std::string_view kPrefix = "lowrank(";
constexpr std::string_view kExample = "lowrank(grouped:s=1,d=3)";
// Returns the position of the parenthesis that closes the one in kPrefix, or npos.
std::size_t closing(std::string_view spec) {
  int depth = 0;
  for (std::size_t i = kPrefix.size() - 1; i < spec.size(); ++i) {
    if (spec[i] == '(') ++depth;
    if (spec[i] == ')' && --depth == 0) return i;
  }
  return std::string_view::npos;
}

}  // namespace

std::string LowRankOptions::spec() const {
  return cat(kPrefix, inner, "),rank=", rank ? cat(*rank) : "auto",
             sketch == SketchKind::Square ? ",sketch=square" : "");
}

bool is_low_rank(std::string_view spec) {
  spec = trim(spec);
  return spec.substr(0, spec.find_first_of("(,:")) == "lowrank";
}

Result<LowRankOptions> parse_low_rank(std::string_view spec) {
  spec = trim(spec);
  const auto wrong = [&](const std::string& what, std::string fix) {
    return invalid(cat("code '", spec, "': ", what), std::move(fix));
  };
  const std::string example = cat("write for example '", kExample, "'");
  if (!is_low_rank(spec)) return wrong("it is not a low-rank code", example);
  if (spec.starts_with("lowrank:")) {
    return wrong("only the low-rank codec takes a rank after a colon",
                 "write 'lowrank(frc:s=1)' for the code, or --compression lowrank:4 for the codec");
  }
  if (!spec.starts_with(kPrefix))
    return parse_low_rank(cat(kPrefix, "uncoded)", spec.substr(kPrefix.size() - 1)));
  const std::size_t close = closing(spec);
  if (close == std::string_view::npos) return wrong("the parenthesis is not closed", example);
  LowRankOptions out;
  out.inner = trim(spec.substr(kPrefix.size(), close - kPrefix.size()));
  if (out.inner.empty()) return wrong("the linear code in the parentheses is missing", example);
  if (is_low_rank(out.inner)) return wrong("the code in the parentheses must be linear", example);
  std::string_view rest = trim(spec.substr(close + 1));
  if (!rest.empty() && rest.front() != ',') {
    return wrong(cat("'", rest, "' follows the parenthesis"), example);
  }
  if (!rest.empty()) rest.remove_prefix(1);

  Options options(spec, rest, kExample);
  const auto rank = options.word("rank");
  const auto sketch = options.word("sketch");
  if (auto status = options.finish(); !status) return fail(status.error());
  if (rank && *rank != "auto") {
    const auto value = parse_uint(*rank);
    if (!value || *value == 0 || *value > 65535) {
      return wrong(cat("expected auto or an integer from 1 to 65535 for rank, got '", *rank, "'"),
                   example);
    }
    out.rank = static_cast<std::uint32_t>(*value);
  }
  if (sketch) {
    if (*sketch != "square") {
      return wrong(cat("sketch '", *sketch, "' is unknown"),
                   "write sketch=square, or leave it out");
    }
    out.sketch = SketchKind::Square;
  }
  return out;
}

Status check_rank(const LowRankOptions& options, std::span<const TensorShape> tensors) {
  std::uint64_t max_rank = 0;
  for (const TensorShape& tensor : tensors) {
    if (tensor.columns > 1) max_rank = std::max(max_rank, std::min(tensor.rows, tensor.columns));
  }
  if (max_rank == 0 || options.rank.value_or(1) <= max_rank) return {};
  return invalid(cat("rank=", *options.rank,
                     " is above that of every layer of this model: ", max_rank, " at most"),
                 cat("use rank=auto, or a rank from 1 to ", max_rank));
}

std::optional<std::string> no_saving_warning(std::span<const Tensor> tensors,
                                             std::uint64_t first_rank,
                                             std::span<const std::uint32_t> ranks,
                                             LowRankForm form) {
  if (ranks.size() != tensors.size()) return std::nullopt;
  std::uint64_t trained = 0;
  std::uint64_t dense = 0;
  std::uint64_t shortened_at_first = 0;
  std::uint64_t shortened = 0;
  for (std::size_t i = 0; i < tensors.size(); ++i) {
    const TensorShape shape = tensors[i].matrix();
    if (tensors[i].kind == TensorKind::Trained) trained += shape.size();
    if (low_rank_size(form, shape, 1)) dense += shape.size();
    if (low_rank_size(form, shape, first_rank)) shortened_at_first += shape.size();
    if (ranks[i] > 0) shortened += shape.size();
  }
  const std::uint64_t few = trained / 10;
  if (shortened > few) return std::nullopt;
  constexpr std::string_view kWarning = "--code lowrank saves little or nothing, because ";
  if (dense <= few) return cat(kWarning, "few of this model's weights are in wide dense layers");
  if (shortened_at_first <= few) {
    return cat(kWarning, "the dense layers are too small for rank ", first_rank,
               ". Each sample adds to the rank, so try a smaller batch");
  }
  return cat(kWarning, "the gradients have a rank above ", first_rank,
             ". Usual causes are 16-bit weights, autocast, samples with many tokens, a weight "
             "penalty in the loss, and a rank=R below the batch size");
}

}  // namespace paceline::coding
