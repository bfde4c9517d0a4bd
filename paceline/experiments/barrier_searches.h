#pragma once

#include <functional>
#include <span>
#include <string>
#include <vector>

#include "paceline/sync/zipline.h"

// The barrier searches exactly as the ElasticBSP papers print them. Runs use sync::zipline()
// instead.
//
// Sources: Zhao et al., "Elastic Bulk Synchronous Parallel Model for Distributed Deep Learning",
// ICDM 2019 (ZipLine, GridScan, FullGridScan); "ZipLine: an optimized algorithm for the elastic
// bulk synchronous parallel model", DSAA 2021 (ZipLineOpt, ZipLineOptBS). Deviation: the ZipLines
// stop when the timeline ends while they lack a worker; the papers do not say what then. The
// authors' container is not published; ours is a vector.
namespace paceline::experiments {

using Ends = std::span<const std::vector<double>>;  // They must pass sync::check_ends().

struct BarrierSearch {
  std::string name;  // "zipline_opt"
  std::string cost;  // For n workers with R end times each.
  bool is_exact;     // It finds the earliest barrier with the least wait.
  std::function<sync::Superstep<double>(Ends)> find;
};
std::span<const BarrierSearch> barrier_searches();

}  // namespace paceline::experiments
