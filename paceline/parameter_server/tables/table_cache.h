#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "paceline/core/outbox.h"
#include "paceline/core/table.h"
#include "paceline/parameter_server/tables/row_codec.h"

namespace paceline::parameter_server {

// A worker's copy of the tables, and the worker's side of the rows in pulls (ADR 34). RowLog is the
// server's side. The copy outlives the worker's incarnations. Without tables it does nothing.
//
// Invariants:
//   (1) only advance() changes a table, so the compute thread may read the copy during a step;
//   (2) the copy and the queued pulls together lead to the version of the last pull that was taken;
//   (3) the queue of a shard has at most kQueueOverTables times the bytes of its tables, and one
//       further pull.
class TableCache {
 public:
  // `out` outlives the cache.
  TableCache(core::Outbox& out, std::vector<Tensor> tensors)
      : out_(out), tensors_(std::move(tensors)) {}

  // An incarnation begins. Its shards must end between rows.
  void use_servers(std::span<const protocol::Shard> shards);

  // Queues the rows of a pull. Call it also for a cancelled step, because the next pull builds on
  // it. Returns false if the rows are invalid or late, or if their base is missing. In the last
  // case it asks the server again. After false, advance() needs another pull from that server.
  bool take(std::uint32_t server, const protocol::Parameters& head, Payload rows);

  // Applies all queued pulls, because a step begins. Requires that the last take() for each server
  // has returned true, and that the compute thread is idle.
  std::vector<core::Table> advance();

  // Returns a whole shard of the step that began last: its `dense` values, followed by its tables.
  // The result never changes, so the next advance() has to copy the tables.
  Payload whole_shard(std::uint32_t server, const Payload& dense);

 private:
  static constexpr std::size_t kQueueOverTables = 2;

  struct Pull {
    protocol::TableVersion version;
    RowSection rows;
    bool has_all_rows = false;
  };
  struct Queue {
    protocol::Range shard;
    std::vector<TablePart> parts;
    std::vector<Pull> pulls = {};  // Oldest first.
    std::size_t bytes = 0;
  };
  struct Copy {
    protocol::Range shard = {};
    protocol::TableVersion version = {};
    MutablePayload values = {};  // The whole shard. Only whole_shard() writes its dense values.
    bool is_shared = false;      // whole_shard() has given `values` away.
  };

  protocol::TableVersion newest(std::uint32_t server) const;
  static void make_writable(const Queue& queue, Copy& copy);

  core::Outbox& out_;
  const std::vector<Tensor> tensors_;
  std::vector<Queue> queues_;  // [servers of this incarnation]
  std::vector<Copy> copies_;   // [servers of the step that began last]
};

}  // namespace paceline::parameter_server
