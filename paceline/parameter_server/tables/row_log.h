#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <span>
#include <vector>

#include "paceline/parameter_server/tables/row_codec.h"

namespace paceline::parameter_server {

// The server's side of the rows in pulls (ADR 34). TableCache is the worker's side.
//
// The log knows which rows the last versions have changed, and which version each worker has got.
//
// Invariants:
//   (1) a pull has each row that has changed after its base, with the values of its own version;
//   (2) the log has at most half as many entries as the shard has rows. A worker that lacks more
//       gets all rows, which costs at most twice as much.
class RowLog {
 public:
  RowLog() = default;  // For a shard without tables.
  // `pool` outlives the log.
  RowLog(std::vector<TablePart> parts, std::uint64_t server_process, BufferPool& pool);

  std::span<const TablePart> parts() const { return parts_; }

  // The update that has made `version` has moved the rows at these ascending places of the shard.
  void add(Version version, std::vector<std::uint64_t> places);

  // Returns the payload of `head`, and fills in its format. It has the rows that the worker lacks,
  // followed by `dense`. `shard` has all values of the shard at the version of `head`.
  Payload encode(NodeId worker, protocol::Parameters& head, std::span<const float> shard,
                 const Payload& dense);
  // The worker lacks the base of its last pull, and has this version instead.
  void rewind(NodeId worker, const protocol::TableVersion& own);

 private:
  struct Change {
    Version version = 0;
    std::vector<std::uint64_t> places;
  };
  // The workers of a synchronous step share one payload.
  struct LastPull {
    Version version = 0;
    protocol::RowFormat format = {};
    Payload dense = {};
    std::weak_ptr<const Buffer> payload = {};
  };

  std::vector<std::vector<std::uint32_t>> changed_after(Version base) const;  // [parts]
  Payload changed_rows(Version base, std::span<const float> shard, const Payload& dense) const;
  Payload all_rows(std::span<const float> shard, const Payload& dense) const;

  std::vector<TablePart> parts_;
  std::uint64_t server_process_ = 0;
  BufferPool* pool_ = nullptr;
  std::size_t max_entries_ = 0;
  std::size_t entries_ = 0;
  std::deque<Change> changes_;  // Oldest first.
  Version oldest_base_ = 0;     // The log has all changes after this version.
  std::map<NodeId, Version> sent_;
  LastPull last_;
};

}  // namespace paceline::parameter_server
