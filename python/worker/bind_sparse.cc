#include <future>
#include <system_error>

#include "paceline/compression/sparse.h"
#include "python/worker/module.h"

namespace paceline::python {
namespace {

namespace sparse = compression::sparse;

void sparse_merge(const std::vector<std::pair<Floats, std::uint32_t>>& runs, const Floats& base,
                  const std::vector<std::tuple<Bytes, float, float>>& terms, std::uint32_t depth,
                  std::uint32_t groups, const std::optional<Bytes>& out, std::size_t threads) try {
  std::vector<sparse::Run> kernel_runs;
  for (const auto& [weights, dropped_bits] : runs)
    kernel_runs.push_back(
        {weights.data(), static_cast<std::uint32_t>(weights.size()), dropped_bits});
  std::vector<sparse::Term> kernel_terms;
  for (const auto& [message, to_base, to_weights] : terms) {
    if (message.ndim() != 3) throw nb::value_error("expected a message of [tiles, groups, bytes]");
    kernel_terms.push_back({bytes_in(message).data(), static_cast<std::uint32_t>(message.shape(1)),
                            to_base, to_weights});
  }
  const sparse::Merge merge{kernel_runs,
                            floats_in(base),
                            kernel_terms,
                            {depth, groups},
                            out ? bytes_in(*out).data() : nullptr};
  std::vector<std::future<void>> others;
  for (std::size_t part = 1; part < threads; ++part)
    others.push_back(std::async(std::launch::async, [&, part] { merge.run(part, threads); }));
  merge.run(0, threads);
  for (std::future<void>& other : others) other.get();
} catch (const std::system_error&) {
  throw NoMemory("the machine has no memory or no thread for a merge");
}

}  // namespace

void bind_sparse(nb::module_& module) {
  module.def(
      "sparse_merge", &sparse_merge, "runs"_a, "base"_a, "terms"_a, "depth"_a, "groups"_a,
      "out"_a.none(), "threads"_a, kNoGil,
      "Runs a `sparse::Merge`. The tuples have the fields of `sparse::Run` and `sparse::Term`.");
}

}  // namespace paceline::python
