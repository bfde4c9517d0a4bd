#include "paceline/parameter_server/tables/table_cache.h"

#include <algorithm>
#include <utility>

#include "paceline/base/copy.h"
#include "paceline/base/text.h"
#include "paceline/parameter_server/shards.h"

namespace paceline::parameter_server {
namespace {

constexpr std::size_t kPullOverhead = 256;  // Bytes of a queued pull beside its payload.

bool has_all_rows(std::span<const TablePart> parts, const RowSection& section) {
  return std::ranges::equal(parts, section.tables, {}, &TablePart::rows, &Rows::count);
}

// `table` has the pieces of the earlier shards, and gets the numbers of the rows.
void write_rows(const TablePart& part, const Payload& section, const Rows& rows,
                std::span<float> shard, core::Table& table) {
  if (rows.count == part.rows) {  // They may lie in a file.
    table.changed.reset();
    const auto first = static_cast<std::size_t>(rows.values.data() - floats(section).data());
    return read_floats(section, first, shard.subspan(part.first, rows.values.size()));
  }
  std::uint64_t floats_before = 0;
  for (const Payload& piece : table.pieces) floats_before += floats(piece).size();
  const auto first_row = static_cast<std::uint32_t>(floats_before / part.columns);
  for (std::uint32_t i = 0; i < rows.count; ++i) {
    copy_to(rows.values.subspan(i * part.columns, part.columns),
            shard.subspan(part.place_of(rows.numbers[i])).begin());
    if (table.changed) table.changed->push_back(first_row + rows.numbers[i]);
  }
}

}  // namespace

void TableCache::use_servers(std::span<const protocol::Shard> shards) {
  queues_.clear();
  for (const protocol::Shard& shard : shards) {
    const auto parts = parts_in(tensors_, shard.begin, shard.begin + shard.count);
    queues_.push_back({{shard.begin, shard.count}, table_parts(parts)});
  }
}

protocol::TableVersion TableCache::newest(std::uint32_t server) const {
  const Queue& queue = queues_[server];
  if (!queue.pulls.empty()) return queue.pulls.back().version;
  const bool has_copy = server < copies_.size() && copies_[server].shard == queue.shard;
  return has_copy ? copies_[server].version : protocol::TableVersion{};
}

bool TableCache::take(std::uint32_t server, const protocol::Parameters& head, Payload rows) {
  Queue& queue = queues_[server];
  if (queue.parts.empty()) return true;
  const std::size_t bytes = size_of(rows) + kPullOverhead;
  auto section = decode_rows(queue.parts, std::move(rows));
  if (!section) {
    out_.log(core::Level::Warning, cat(to_string(server_node(server)),
                                       " has sent invalid rows: ", to_string(section.error())));
    return false;
  }
  const auto [process, version] = newest(server);
  if (process == head.rows.server_process && head.version < version) return false;

  const bool is_whole = has_all_rows(queue.parts, *section);
  const std::size_t table_floats = queue.shard.count - queue.parts.front().first;
  const bool is_full =
      queue.bytes > kQueueOverTables * table_floats * sizeof(float) + kPullOverhead;
  if (is_whole || is_full) {
    if (!is_whole)
      out_.log(core::Level::Debug,
               cat("drops the queued rows of ", to_string(server_node(server))));
    queue.pulls.clear();
    queue.bytes = 0;
  }
  const protocol::TableVersion own = newest(server);
  const bool has_base = own.server_process != 0 && own.server_process == head.rows.server_process &&
                        head.rows.base && *head.rows.base <= own.version;
  if (!is_whole && !has_base) {
    out_.send(server_node(server),
              protocol::Pull{.incarnation = head.incarnation, .step = head.step, .tables = own});
    return false;
  }
  queue.pulls.push_back({{head.rows.server_process, head.version}, std::move(*section), is_whole});
  queue.bytes += bytes;
  return true;
}

// The pool is for buffers that come and go, and would round this one up.
void TableCache::make_writable(const Queue& queue, Copy& copy) {
  if (copy.values && copy.shard == queue.shard && !copy.is_shared) return;
  Payload before = std::exchange(copy, {queue.shard}).values;
  if (queue.pulls.front().has_all_rows) before = nullptr;
  copy.values = HeapPool().take(queue.shard.count * sizeof(float));
  const std::size_t dense = queue.parts.front().first;
  if (before) copy_to(floats(before).subspan(dense), floats(copy.values).subspan(dense).begin());
}

std::vector<core::Table> TableCache::advance() {
  std::vector<core::Table> tables;
  for (const Tensor& tensor : tensors_) {
    if (tensor.kind == TensorKind::Table)
      tables.push_back({static_cast<std::uint32_t>(tensor.shape.front()), tensor.row_size()});
  }
  copies_.resize(queues_.size());
  for (std::size_t s = 0; s < queues_.size(); ++s) {
    Queue& queue = queues_[s];
    Copy& copy = copies_[s];
    if (queue.parts.empty()) {
      copy = {};
      continue;
    }
    make_writable(queue, copy);
    for (std::size_t t = 0; t < queue.parts.size(); ++t) {
      const TablePart& part = queue.parts[t];
      core::Table& table = tables[part.table];
      for (const Pull& pull : queue.pulls)
        write_rows(part, pull.rows.payload, pull.rows.tables[t], floats(copy.values), table);
      table.pieces.push_back(slice(copy.values, part.first * sizeof(float),
                                   (part.end() - part.first) * sizeof(float)));
    }
    copy.version = queue.pulls.back().version;
    queue.pulls.clear();
    queue.bytes = 0;
  }
  return tables;
}

Payload TableCache::whole_shard(std::uint32_t server, const Payload& dense) {
  if (server >= copies_.size() || !copies_[server].values) return dense;
  Copy& copy = copies_[server];
  if (!std::exchange(copy.is_shared, true)) copy_to(floats(dense), floats(copy.values).begin());
  return copy.values;
}

}  // namespace paceline::parameter_server
