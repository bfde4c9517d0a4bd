#include "paceline/algo/compression/compressor.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::compression {
namespace {

constexpr std::string_view kNames[] = {"float32", "bf16", "int8"};

}  // namespace

Result<Compression> parse_compression(std::string_view name) {
  const auto found = std::ranges::find(kNames, name);
  if (found != std::end(kNames)) return static_cast<Compression>(found - std::begin(kNames));
  return fail(Code::InvalidArgument, cat("\"", name, "\" is not a known compression"),
              "use float32, bf16 or int8");
}

std::string_view to_string(Compression compression) {
  return kNames[static_cast<std::size_t>(compression)];
}

}  // namespace paceline::compression
