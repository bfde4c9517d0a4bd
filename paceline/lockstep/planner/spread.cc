#include "paceline/lockstep/planner/spread.h"

#include <algorithm>
#include <cmath>
#include <map>

#include "paceline/base/median.h"
#include "paceline/lockstep/exchange/aggregator.h"
#include "paceline/protocol/validate.h"

namespace paceline::lockstep {
namespace {

constexpr double kUnusualLink = 2;             // Slowdown from which a link gets a smaller slice.
constexpr double kMinSliceBucket = 8U << 10U;  // floats
constexpr double kWantedStripes = 32;
constexpr double kWindowShare = 0.25;  // Largest share of its buckets that an aggregator keeps.
constexpr double kWindowRoundTrips = 4;
constexpr double kHostBuckets = 16;
constexpr double kMinHostBucketBytes = 2U << 20U;  // The pool shares no smaller buffer.

// A machine that takes part in an exchange.
struct Site {
  const core::Machine* machine = nullptr;
  double workers = 0;
  double seconds_per_byte = HUGE_VAL;
  double share = 0;  // Share of the vector that it owns.

  // Vectors that its link carries in each direction, if the round has `all` workers.
  double load(double all) const { return workers * (1 - share) + (all - workers) * share; }
};

// Other traffic only ever makes a link seem slower, so the best measurement counts. Nobody measures
// the coordinator's own link, but it has carried each probe.
std::vector<Site> sites_of(std::span<const core::Machine> machines,
                           std::span<const Candidate> workers) {
  std::map<std::uint32_t, double> probed;
  double fastest = HUGE_VAL;
  bool is_fresh = true;  // A machine's own figure is from the time at which it joined.
  for (const Candidate& worker : workers) {
    probed[worker.id.value] = worker.link.seconds_per_byte;
    is_fresh = is_fresh && worker.link.source == Link::Source::Probes;
    if (worker.is_remote) fastest = std::min(fastest, worker.link.seconds_per_byte);
  }
  std::vector<Site> sites;
  for (const core::Machine& machine : machines) {
    Site site{&machine};
    if (is_fresh && machine.bytes_per_second > 0)
      site.seconds_per_byte = 1 / static_cast<double>(machine.bytes_per_second);
    if (machine.is_local) site.seconds_per_byte = std::min(site.seconds_per_byte, fastest);
    for (auto link = probed.lower_bound(machine.first_worker);
         link != probed.end() && link->first - machine.first_worker < machine.workers; ++link) {
      ++site.workers;
      if (!machine.is_local) site.seconds_per_byte = std::min(site.seconds_per_byte, link->second);
    }
    const bool takes_part = site.workers > 0 || machine.is_local || !machine.servers.empty();
    if (takes_part && site.seconds_per_byte < HUGE_VAL) sites.push_back(site);
  }
  return sites;
}

// A link that seems fast may only have been measured in a quiet moment. If it got a larger slice
// for that, it would hold everybody up.
void equalize_links(std::vector<Site>& sites) {
  std::vector<double> all;
  for (const Site& site : sites) all.push_back(site.seconds_per_byte);
  const double usual = lower_median(all);
  for (Site& site : sites) {
    if (site.seconds_per_byte < kUnusualLink * usual) site.seconds_per_byte = usual;
  }
}

double busiest(std::span<const Site> sites, double workers) {
  double seconds_per_byte = 0;
  for (const Site& site : sites) {
    seconds_per_byte = std::max(seconds_per_byte, site.load(workers) * site.seconds_per_byte);
  }
  return seconds_per_byte;
}

// Gives each aggregator the largest share that its link can carry in this time, and returns the sum
// of the shares. If a host has half of the workers or more, a larger share does not raise its load
// (see Site::load).
double fill(std::span<Site> sites, double workers, double seconds_per_byte) {
  double sum = 0;
  for (Site& site : sites) {
    const double room = seconds_per_byte / site.seconds_per_byte - site.workers;
    const double cost = workers - 2 * site.workers;
    site.share = cost > 0 ? std::clamp(room / cost, 0.0, 1.0) : 1;
    if (site.machine->servers.empty()) site.share = 0;
    sum += site.share;
  }
  return sum;
}

// Searches for the shortest time in which the aggregators can own the whole vector.
void balance(std::span<Site> sites, double workers) {
  double low = 0;
  double high = 2 * workers * std::ranges::max(sites, {}, &Site::seconds_per_byte).seconds_per_byte;
  for (int i = 0; i < 40; ++i) {
    const double middle = (low + high) / 2;
    (fill(sites, workers, middle) < 1 ? low : high) = middle;
  }
  const double sum = fill(sites, workers, high);
  for (Site& site : sites) site.share /= sum;
}

}  // namespace

std::optional<Spread> spread(const PlannerInput& input, std::span<const Candidate> workers,
                             Encoding encoding) {
  if (std::ranges::none_of(workers, &Candidate::is_remote)) return std::nullopt;
  std::vector<Site> sites = sites_of(input.machines, workers);
  if (std::ranges::all_of(sites, [](const Site& site) { return site.machine->servers.empty(); }))
    return std::nullopt;
  equalize_links(sites);
  const auto count = static_cast<double>(workers.size());
  const double bytes = input.bytes(encoding);
  double round_trip = 0;
  for (const Candidate& worker : workers) round_trip = std::max(round_trip, worker.link.round_trip);

  for (Site& site : sites) site.share = site.machine->is_local ? 1 : 0;
  const double central = round_trip + bytes * busiest(sites, count) * (1 + 1 / input.buckets);
  balance(sites, count);
  const double transfer = bytes * busiest(sites, count);
  Spread result{.seconds = 2 * round_trip + transfer};
  if (kMinGain * result.seconds > central) return std::nullopt;

  const double largest = std::ranges::max(sites, {}, &Site::share).share;
  const double floats = input.float32_bytes / sizeof(float);
  double sum = 0;
  for (const Site& site : sites) {
    const auto slice = static_cast<std::uint32_t>(site.share / largest * protocol::kMaxSlice + 0.5);
    if (slice == 0 || result.owners.size() == protocol::kMaxSlices) continue;
    sum += result.slicing.slices.emplace_back(slice);
    result.owners.push_back(server_node(site.machine->servers.front()));
  }
  const auto owners = static_cast<double>(result.owners.size());
  if (floats < owners) return std::nullopt;
  const double max_stripes = std::floor(bytes / sizeof(float) / kMinSliceBucket / owners);
  const double fewest = std::ceil(input.float32_bytes * protocol::kMaxSlice / sum / kBucketBytes);
  const double stripes = std::max(std::clamp(max_stripes, 1.0, kWantedStripes), fewest);
  // The window must keep the links busy while the first means are on their way.
  const double window = std::clamp(kWindowRoundTrips * round_trip / transfer, kWindowShare, 1.0);
  result.slicing.stripes = static_cast<std::uint32_t>(stripes);
  result.slicing.window =
      static_cast<std::uint32_t>(std::clamp<double>(std::ceil(window * stripes), 2, kMaxWindow));
  return result;
}

// A window of two buckets keeps the coordinator's buffers few.
std::optional<Spread> within_host(const PlannerInput& input, Encoding encoding) {
  if (input.bytes(encoding) < kHostBuckets * kMinHostBucketBytes) return std::nullopt;
  const double floats = input.float32_bytes / sizeof(float);
  const double stripes =
      std::max(kHostBuckets, std::ceil(2 * floats / protocol::kMaxHostBucketFloats));
  return Spread{{.slices = {1}, .stripes = static_cast<std::uint32_t>(stripes), .window = 2},
                {kCoordinator}};
}

}  // namespace paceline::lockstep
