#include "paceline/core/memory_need.h"

#include "paceline/base/text.h"

namespace paceline::core {
namespace {

// Memory of a host's agent, coordinator and aggregator, whatever the model is.
constexpr std::uint64_t kProcessBytes = 80'000'000;

// Bytes for each parameter.
struct Copies {
  double minimum = 0;
  double peak = 0;
};

// A synchronous step has the flat gradient, the buckets that go up and the means that come down.
// Merges have their base, which may lie on a GPU.
Copies lockstep_copies(const HostLoad& load) {
  const double workers = load.workers;
  if (load.all_workers == 1) return {0, 4};
  const double minimum = load.forces_sharing || (load.merges && load.own.weights > 0) ? 4 : 0;
  const double peak = load.merges ? 16 : 12;
  constexpr double kAllocator = 4;  // A script's heap may keep a freed gradient beside the new one.
  // An aggregator holds a window of buckets. With two hosts the coordinator averages, and may hold
  // the other host's vectors whole.
  const double averaging = load.hosts == 2 ? 4 * (load.all_workers - workers) : 2 * workers;
  // The leader's journal keeps six exact means for a late worker. Any host may come to lead.
  const double journal = load.merges ? 0 : 6 * 4;
  return {workers * minimum, workers * (peak + kAllocator) + averaging + journal};
}

// A worker may read the parameters in its server's memory, so they are not certain to count twice.
Copies policy_copies(const HostLoad& load) {
  const double workers = load.workers;
  const Copies worker{4, 12};
  const double state = 4 + 4.0 * load.server_vectors;
  // The servers also hold a snapshot and a push of each worker.
  const double servers = (state + 4 + 4.0 * load.all_workers) * load.server_share;
  const double checkpoint = state * load.server_share;  // The leader can collect these in files.
  return {workers * worker.minimum + state * load.server_share,
          workers * worker.peak + servers + checkpoint};
}

// Each worker has one copy of the tables. The servers copy them for a checkpoint and a whole pull.
Copies table_copies(const HostLoad& load) {
  const double state = (4 + 4.0 * load.server_vectors) * load.server_share;
  const double minimum = 4.0 * load.workers + state;
  return {minimum, minimum + 2 * state + 4 * load.server_share};
}

// A worker keeps its last view, and two residuals if it quantizes pushes. The servers keep a view
// for each worker, or one shared view with its recent differences.
double quantization_copies(const HostLoad& load) {
  const bool may_quantize =
      load.compression ? is_quantized(*load.compression) : load.is_asynchronous && load.hosts > 1;
  if (load.is_lockstep || !may_quantize) return 0;
  return load.is_asynchronous ? 12.0 * load.workers + 4.0 * load.all_workers * load.server_share
                              : 4.0 * load.workers + 8 * load.server_share;
}

// A worker that computes ahead has predicted weights, their start, an earlier pull and two means.
// Under Adam it has both moments too.
std::uint64_t lookahead_bytes(const HostLoad& load) {
  return load.parameters * load.workers * (load.server_vectors < 2 ? 20 : 28);
}

// The workers have allocated their weights already.
std::uint64_t further_bytes(const HostLoad& load) {
  return memory_need(load).peak - load.workers * load.own.weights;
}

std::string way_out(const HostLoad& load) {
  std::string ways = load.workers > 1 ? "start fewer workers on this machine, " : "";
  if (!load.is_lockstep && load.server_share > 0)
    ways +=
        "spread the servers over more machines with --set cluster.server_hosts=N (all of them then "
        "see the gradients), ";
  return ways + "freeze the parameters that need no training, or use a machine with more memory";
}

}  // namespace

MemoryNeed memory_need(const HostLoad& load) {
  Copies copies = load.is_lockstep ? lockstep_copies(load) : policy_copies(load);
  copies.peak += quantization_copies(load);
  const auto bytes = [&](double Copies::*each) {
    const auto dense_floats = static_cast<double>(load.parameters - load.table_floats);
    const auto table_floats = static_cast<double>(load.table_floats);
    return static_cast<std::uint64_t>(copies.*each * dense_floats +
                                      table_copies(load).*each * table_floats);
  };
  const std::uint64_t weights = load.workers * load.own.weights;
  // If the run chooses, one worker may train alone, possibly on another host.
  const bool may_sit_out = load.is_lockstep && !load.merges && !load.forces_sharing;
  const std::uint32_t training = !may_sit_out ? load.workers : load.hosts == 1 ? 1 : 0;
  return {weights + training * load.own.training + bytes(&Copies::minimum),
          weights + load.workers * load.own.training + bytes(&Copies::peak) + kProcessBytes};
}

// Other programs may give memory back, so only the total decides about an error.
Result<std::string> judge_memory(const HostLoad& load, const MemoryRoom& room) {
  const MemoryNeed need = memory_need(load);
  const auto text = [](std::uint64_t bytes) { return bytes_text(static_cast<double>(bytes)); };
  const std::string who =
      cat(counted(load.workers, "worker"), " with ", load.parameters, " parameters");
  if (room.total > 0 && need.minimum > room.total) {
    return fail(Code::Refused,
                cat("this machine needs at least ", text(need.minimum), " of memory for ", who,
                    ", and about ", text(need.peak), " at the peak. It has ", text(room.total),
                    ", of which ", text(room.free), " are free"),
                way_out(load));
  }
  const std::uint64_t more = further_bytes(load);
  if (room.free == 0 || more <= room.free) return std::string();
  return cat("this machine may run out of memory. It needs about ", text(more), " more for ", who,
             ", and ", text(room.free), " are free. Close other programs, ", way_out(load));
}

bool has_room_for_lookahead(const HostLoad& load, const MemoryRoom& room) {
  return room.free == 0 || further_bytes(load) + lookahead_bytes(load) <= room.free;
}

}  // namespace paceline::core
