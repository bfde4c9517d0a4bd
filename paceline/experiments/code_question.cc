#include "paceline/experiments/code_question.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/coding/registry.h"

namespace paceline::experiments {
namespace {

constexpr std::uint64_t kMaxNumbers = std::uint64_t{1} << 32U;  // of a gradient
constexpr std::uint32_t kDefaultRank = 8;

Result<TensorShape> parse_shape(const std::string& text) {
  constexpr std::uint64_t kSide = std::uint64_t{1} << 24U;
  const std::vector<std::string_view> parts = split(text, ',');
  const auto p = parts.size() == 2 ? parse_uint(trim(parts[0])) : std::nullopt;
  const auto q = parts.size() == 2 ? parse_uint(trim(parts[1])) : std::nullopt;
  if (p && q && *p > 0 && *q > 0 && *p <= kSide && *q <= kSide && *p <= kMaxNumbers / *q) {
    return TensorShape{*p, *q};
  }
  return invalid(cat("expected a matrix shape, got '", text, "'"),
                 "write --shape 512,256, at most 2^24 a side and 2^32 values", "--shape");
}

// Adds the options to the scheme: "ye_abbe" with -s 1 -d 3 becomes "ye_abbe:s=1,d=3".
std::string spelling(std::string scheme, const CodeArgs& args) {
  const auto add = [&](const char* key, std::optional<std::uint32_t> value) {
    if (!value) return;
    scheme += cat(scheme.find(':') == std::string::npos ? ":" : ",", key, "=", *value);
  };
  add("s", args.stragglers);
  add("d", args.load);
  return scheme;
}

Status read_scheme(const CodeArgs& args, CodeQuestion& question) {
  question.low_rank.inner = args.scheme;
  const bool is_low_rank = coding::is_low_rank(args.scheme);
  if (is_low_rank) {
    auto options = coding::parse_low_rank(args.scheme);
    if (!options) return fail_at(options.error(), "--scheme");
    question.low_rank = std::move(*options);
  }
  const std::string inner = spelling(question.low_rank.inner, args);
  auto code = coding::make_code(inner, args.workers, args.seed);
  if (!code) return fail_at(code.error(), "--scheme");
  question.code = std::move(*code);
  question.low_rank.inner = question.code->spec();
  question.spec = is_low_rank ? question.low_rank.spec() : question.low_rank.inner;
  question.name = question.spec.substr(0, question.spec.find_first_of(":("));
  if (question.low_rank.rank && args.rank) {
    return invalid("the scheme has a rank", "say it once", "--rank");
  }
  if (args.rank) question.low_rank.rank = args.rank;
  question.rank = question.low_rank.rank;
  if (is_low_rank && !question.rank) question.rank = kDefaultRank;
  return {};
}

}  // namespace

Result<CodeQuestion> read_question(const CodeArgs& args) {
  CodeQuestion question;
  if (auto ok = read_scheme(args, question); !ok) return fail(ok.error());
  question.size = args.size.value_or(1'000'000);
  if (!args.shape.empty()) {
    const auto layer = parse_shape(args.shape);
    if (!layer) return fail(layer.error());
    question.layer = *layer;
    question.size = layer->size();
  }
  if (question.size == 0 || question.size > kMaxNumbers) {
    return invalid(cat("a gradient of ", question.size, " values"), "from 1 to 2^32", "--size");
  }
  if (!question.rank) return question;
  if (!question.layer) {
    return invalid("a rank needs the shape of a matrix", "add --shape P,Q", "--shape");
  }
  const auto q =
      static_cast<std::uint32_t>(std::min(question.layer->rows, question.layer->columns));
  if (!question.low_rank.rank) question.rank = std::min(*question.rank, q);
  if (*question.rank == 0 || *question.rank > q) {
    return invalid(cat("a matrix of ", args.shape, " has no rank ", *question.rank),
                   cat("take one from 1 to ", q), "--rank");
  }
  question.low_rank.rank = question.rank;
  const coding::LowRankForm form = coding::form_of_trial(*question.code, question.low_rank);
  if (form == coding::LowRankForm::Sketch) {
    question.sketch =
        coding::sketch_shape(*question.layer, *question.rank, question.low_rank.sketch);
  } else {
    question.decomposition = coding::low_rank_size(form, *question.layer, *question.rank);
  }
  return question;
}

}  // namespace paceline::experiments
