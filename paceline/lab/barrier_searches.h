#pragma once

#include <functional>
#include <span>
#include <string>
#include <vector>

#include "paceline/algo/sync/zipline.h"

// The ways to choose a barrier that ElasticBSP's papers print, as printed, beside sync::zipline(),
// which runs use.
//
// Sources: Zhao et al., "Elastic Bulk Synchronous Parallel Model for Distributed Deep Learning",
// ICDM 2019 (ZipLine, GridScan, FullGridScan); "ZipLine: an optimized algorithm for the elastic
// bulk synchronous parallel model", DSAA 2021 (ZipLineOpt, ZipLineOptBS). Deviation: the ZipLines
// stop when the timeline ends while they lack a worker; the papers do not say what then. The
// authors' container is not published; ours is a vector.
namespace paceline::lab {

using Ends = std::span<const std::vector<double>>;  // as sync::check_ends() wants them

struct BarrierSearch {
  std::string name;  // "zipline_opt"
  std::string cost;  // for n workers with R ends each
  bool is_exact;     // finds the least wait, and of equals the earliest barrier
  std::function<sync::Superstep<double>(Ends)> find;
};
std::span<const BarrierSearch> barrier_searches();

}  // namespace paceline::lab
