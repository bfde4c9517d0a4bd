#include "paceline/parameter_server/tables/row_log.h"

#include <algorithm>
#include <utility>

namespace paceline::parameter_server {

RowLog::RowLog(std::vector<TablePart> parts, std::uint64_t server_process, BufferPool& pool)
    : parts_(std::move(parts)), server_process_(server_process), pool_(&pool) {
  for (const TablePart& part : parts_) max_entries_ += part.rows;
  max_entries_ /= 2;
}

void RowLog::add(Version version, std::vector<std::uint64_t> places) {
  if (places.empty()) return;
  entries_ += places.size();
  changes_.push_back({version, std::move(places)});
  while (entries_ > max_entries_) {
    entries_ -= changes_.front().places.size();
    oldest_base_ = changes_.front().version;
    changes_.pop_front();
  }
}

void RowLog::rewind(NodeId worker, const protocol::TableVersion& own) {
  const auto sent = sent_.find(worker);
  if (sent == sent_.end()) return;
  if (own.server_process == server_process_) {
    sent->second = std::min(sent->second, own.version);
  } else {
    sent_.erase(sent);
  }
}

Payload RowLog::encode(NodeId worker, protocol::Parameters& head, std::span<const float> shard,
                       const Payload& dense) {
  if (parts_.empty()) return dense;
  std::optional<Version> base;
  if (const auto sent = sent_.find(worker); sent != sent_.end() && sent->second >= oldest_base_)
    base = sent->second;
  sent_[worker] = head.version;

  Payload payload = last_.payload.lock();
  const bool is_same =
      last_.version == head.version && last_.format.base == base && last_.dense == dense;
  if (!payload || !is_same) {
    payload = base ? changed_rows(*base, shard, dense) : all_rows(shard, dense);
    const protocol::RowFormat format{size_of(payload) - size_of(dense), server_process_, base};
    last_ = {head.version, format, dense, payload};
  }
  head.rows = last_.format;
  return payload;
}

std::vector<std::vector<std::uint32_t>> RowLog::changed_after(Version base) const {
  std::vector<std::uint64_t> places;
  const auto first = std::ranges::upper_bound(changes_, base, {}, &Change::version);
  for (auto change = first; change != changes_.end(); ++change)
    places.insert(places.end(), change->places.begin(), change->places.end());
  if (changes_.end() - first > 1) {
    std::ranges::sort(places);
    places.erase(std::unique(places.begin(), places.end()), places.end());
  }
  std::vector<std::vector<std::uint32_t>> numbers(parts_.size());
  std::size_t t = 0;
  for (const std::uint64_t place : places) {
    while (place >= parts_[t].end()) ++t;
    numbers[t].push_back(static_cast<std::uint32_t>((place - parts_[t].first) / parts_[t].columns));
  }
  return numbers;
}

Payload RowLog::changed_rows(Version base, std::span<const float> shard,
                             const Payload& dense) const {
  const std::vector<std::vector<std::uint32_t>> numbers = changed_after(base);
  std::size_t size = size_of(dense);
  for (std::size_t t = 0; t < parts_.size(); ++t)
    size += encoded_size(parts_[t], numbers[t].size());
  const std::unique_ptr<Draft> draft = pool_->draft(size);
  for (std::size_t t = 0; t < parts_.size(); ++t) {
    const TablePart& part = parts_[t];
    append_numbers(part, numbers[t], *draft);
    for (const std::uint32_t row : numbers[t])
      draft->append(std::as_bytes(shard.subspan(part.place_of(row), part.columns)));
  }
  if (dense) draft->append(dense->bytes());
  return draft->finish();
}

Payload RowLog::all_rows(std::span<const float> shard, const Payload& dense) const {
  std::size_t size = size_of(dense);
  for (const TablePart& part : parts_) size += encoded_size(part, part.rows);
  const std::unique_ptr<Draft> draft = pool_->draft(size);
  for (const TablePart& part : parts_)
    append_all_rows(part, shard.subspan(part.first, part.end() - part.first), *draft);
  if (dense) draft->append(dense->bytes());
  return draft->finish();
}

}  // namespace paceline::parameter_server
