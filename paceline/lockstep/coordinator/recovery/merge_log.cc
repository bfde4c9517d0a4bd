#include "paceline/lockstep/coordinator/recovery/merge_log.h"

#include <algorithm>

#include "paceline/lockstep/replica.h"

namespace paceline::lockstep {
namespace {

constexpr double kLogOverVector = 0.25;
constexpr std::size_t kPinnedOverUsual = 4;
constexpr double kMinLogBytes = 256U << 10U;
constexpr std::size_t kEntryBytes = 256;  // without its payload

}  // namespace

MergeLog::MergeLog(double vector_bytes)
    : capacity_(static_cast<std::size_t>(std::max(kLogOverVector * vector_bytes, kMinLogBytes))) {}

void MergeLog::clear() {
  entries_.clear();
  size_ = 0;
}

void MergeLog::append(std::uint64_t from, const protocol::Assign& round, const Layout& layout,
                      const std::map<std::uint32_t, Payload>& means) {
  last_step_ = round.step + round.steps;
  const Compression compression = round.encoding.compression;
  const bool is_copy_as_good =
      compression != Compression::Sparse && layout.size() * sizeof(float) > capacity_;
  if (means.size() < layout.buckets() || is_copy_as_good) return clear();
  if (!entries_.empty() && entries_.back().head.to != from) clear();
  const auto is_torn = [&] { return !entries_.empty() && entries_.front().head.format.begin > 0; };
  const auto is_full = [&] {
    return size_ > capacity_ &&
           (size_ > kPinnedOverUsual * capacity_ || !pinned_.contains(entries_.front().head.from));
  };
  for (; is_full() || is_torn(); entries_.pop_front())
    size_ -= kEntryBytes + size_of(entries_.front().mean);
  for (const auto& [index, mean] : means) {
    const std::uint64_t to = index + 1 == layout.buckets() ? common_id(round.round, 1) : 0;
    entries_.push_back({{from, to, layout.format(index, compression)}, mean});
    size_ += kEntryBytes + size_of(mean);
  }
}

std::deque<MergeLog::Entry>::const_iterator MergeLog::find(std::uint64_t from) const {
  if (entries_.empty() || entries_.back().head.to == from) return entries_.end();
  return std::ranges::find(entries_, from, [](const Entry& entry) { return entry.head.from; });
}

bool MergeLog::leads(std::uint64_t from, std::uint64_t to) const {
  const auto arrives = [&](const Entry& entry) { return entry.head.to == to; };
  return from != 0 && to != 0 && (from == to || std::any_of(find(from), entries_.end(), arrives));
}

// The report may be older than means that are on their way to the worker. If the reported base
// leads to the expected one, the expected one stays.
void MergeLog::take(WorkerId worker, const protocol::Report& report) {
  if (!leads(report.base, base_of(worker))) set_base(worker, report.base);
}

std::size_t MergeLog::missed_bytes(WorkerId worker) const {
  std::size_t bytes = 0;
  for (auto entry = find(base_of(worker)); entry != entries_.end(); ++entry)
    bytes += size_of(entry->mean);
  return bytes;
}

bool MergeLog::feed(WorkerId worker, core::Outbox& out, std::size_t bytes) {
  std::uint64_t& base = bases_[worker];
  for (auto entry = find(base); entry != entries_.end(); ++entry) {
    if (bytes == 0 && entry->head.format.begin == 0) return false;
    bytes -= std::min(bytes, size_of(entry->mean));
    out.send(worker_node(worker), entry->head, entry->mean);
    base = entry->head.to;
  }
  return true;
}

}  // namespace paceline::lockstep
