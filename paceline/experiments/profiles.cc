#include "paceline/base/check.h"
#include "paceline/experiments/cluster_spec.h"

namespace paceline::experiments {
namespace {

constexpr const char* kFiles[] = {
    R"({"name": "equal", "doc": "Eight equal workers, 5% jitter.",
        "workers": [{"step": 1, "jitter": 0.05, "count": 8}]})",
    R"({"name": "gpu_generations",
        "doc": "Two generations of GPUs, two of each: GTX 1080 Ti to GTX 1060 as 1 to 1.9.",
        "workers": [{"step": 1, "jitter": 0.05, "count": 2}, {"step": 1.9, "jitter": 0.05, "count": 2}]})",
    R"({"name": "one_slow_of_eight", "doc": "One of eight takes four times as long.",
        "workers": [{"step": 1, "jitter": 0.05, "count": 7}, {"step": 4, "jitter": 0.05}]})",
    // With alpha 2 the variance is infinite. The longest of 1,000 steps is about 16 s.
    R"({"name": "heavy_tail",
        "doc": "Eight equal workers whose steps have a Pareto tail: mean 1 s, at least 0.5 s.",
        "workers": [{"step": {"distribution": "pareto", "scale": 0.5, "alpha": 2}, "count": 8}]})",
    R"({"name": "stalls",
        "doc": "Three alike, of which two pause for 2 s after every 3 s of work on average.",
        "workers": [{"step": 0.24, "jitter": 0.01},
                    {"step": 0.24, "jitter": 0.01, "count": 2, "stalls": {"every": 3, "length": 2}}]})",
    R"({"name": "two_sites",
        "doc": "Four beside the servers (0.2 ms, 10 Gb/s), four far away (40 ms, 100 Mb/s).",
        "network": {"latency": 0.0002, "bandwidth": 1.25e9},
        "workers": [{"step": 1, "jitter": 0.05, "count": 4},
                    {"step": 1, "jitter": 0.05, "count": 4,
                     "network": {"latency": 0.04, "bandwidth": 12.5e6}}]})",
    // The trace has no unit of time, so it is scaled. 3,110 of its 21,821 steps are slow at once.
    R"({"name": "shared_gpus",
        "doc": "Ten that share GPUs with others (Alibaba's cluster, 2020).",
        "workers": [{"step": {"distribution": "lognormal", "mean": 0.06, "sigma": 0.1}, "count": 5},
                    {"step": 0.2, "drift": {"sigma": 0.17, "over": 10}},
                    {"step": {"distribution": "lognormal", "mean": 0.26, "sigma": 0.08}, "count": 2},
                    {"step": {"distribution": "lognormal", "mean": 0.23, "sigma": 0.12}, "count": 2,
                     "together": {"group": "other jobs", "factor": 3.8, "every": 300, "lasts": 50}}]})",
    // On average, the instances were available for 4.2 h and away for 0.95 h.
    R"({"name": "spot",
        "doc": "One that stays, and four spot instances (AWS us-west-2c, 2023).",
        "workers": [{"step": 30, "jitter": 0.05},
                    {"step": 30, "jitter": 0.05, "count": 4,
                     "preempted": {"every": 15100, "lasts": 3400, "group": "zone"}}]})",
    // The GPUs train ResNet-50 at 275, 196 and 136 images a second, in batches of 32. The round
    // trip takes 19 ms.
    R"({"name": "homes",
        "doc": "Four GPUs at home over the internet, with ResNet-50.",
        "server_host": "first", "parameters": 25557032,
        "network": {"latency": 0.0095, "bandwidth": 17e6, "upload": 4.4e6},
        "workers": [{"step": 0.116, "jitter": 0.05}, {"step": 0.163, "jitter": 0.05, "count": 2},
                    {"step": 0.235, "jitter": 0.05}]})",
    R"({"name": "uneven4", "doc": "Four heterogeneous workers: 1, 1.1, 1.3 and 2 s.",
        "workers": [{"step": 1, "jitter": 0.05}, {"step": 1.1, "jitter": 0.05},
                    {"step": 1.3, "jitter": 0.05}, {"step": 2, "jitter": 0.05}]})",
    R"({"name": "demo", "doc": "The workers of examples/demo.toml: three of 60 ms, one of 180 ms.",
        "workers": [{"step": 0.06, "jitter": 0.01, "count": 3}, {"step": 0.18, "jitter": 0.01}]})",
};

ClusterSpec preemptible() {
  ClusterSpec cluster = equal_cluster(8);
  cluster.name = "preemptible";
  cluster.doc =
      "Eight equal workers that are taken away in turn: each for 120 s of every 800 s, one of them "
      "without notice.";
  for (std::size_t w = 0; w < cluster.workers.size(); ++w) {
    std::vector<PresenceSpec>& presence = cluster.workers[w].presence;
    for (int round = 0; round < 100; ++round) {
      const double leaves = 800.0 * round + 50 + 100 * static_cast<double>(w);
      presence.back().leaves = leaves;
      presence.back().dies = w == 0;
      presence.push_back({.joins = leaves + 120});
    }
  }
  return cluster;
}

}  // namespace

std::span<const ClusterSpec> profiles() {
  static const std::vector<ClusterSpec> all = [] {
    std::vector<ClusterSpec> made;
    for (const char* file : kFiles) {
      auto cluster = parse_cluster(file, "profiles.cc");
      PACELINE_CHECK(cluster.has_value(), to_string(cluster.error()));
      made.push_back(std::move(*cluster));
    }
    made.push_back(preemptible());
    return made;
  }();
  return all;
}

}  // namespace paceline::experiments
