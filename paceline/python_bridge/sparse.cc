#include "paceline/algo/compression/sparse.h"

#include <future>
#include <vector>

#include "paceline/python_bridge/interface.h"

namespace sparse = paceline::compression::sparse;

// Runs a sparse::Merge for python/paceline/_state/sparse.py. Returns 1 without memory or threads.
extern "C" int paceline_sparse_merge(const sparse::Run* runs, std::size_t run_count, float* base,
                                     std::size_t size, const sparse::Term* terms,
                                     std::size_t term_count, std::uint32_t depth,
                                     std::uint32_t groups, std::byte* out, std::size_t threads) {
  const sparse::Merge merge{
      {runs, run_count}, {base, size}, {terms, term_count}, {depth, groups}, out};
  try {
    std::vector<std::future<void>> others;
    for (std::size_t part = 1; part < threads; ++part)
      others.push_back(std::async(std::launch::async, [&, part] { merge.run(part, threads); }));
    merge.run(0, threads);
    for (std::future<void>& other : others) other.get();
    return 0;
  } catch (const std::exception&) {
    return 1;
  }
}
