#pragma once

#include <map>
#include <optional>

#include "paceline/core/transfer.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"

// The servers have the weights and the optimizer, but a script has more state: averaged weights, a
// loss scale, and the progress of its framework. A resume would lose that. So each checkpoint has
// the main script's state, and each new script loads it.
namespace paceline::parameter_server {

// Moves the main script's state into the roster, and from there to new workers. The main worker
// also sends its state unasked, before work that may take long.
//
// Invariants: (1) only a whole state replaces the last one; (2) the wait for it has a deadline.
class ScriptStates {
 public:
  ScriptStates(const CoordinatorOptions& options, core::Outbox& out, Roster& roster,
               const core::RunStats& stats);

  // Asks the main worker for its state. Returns false if there is no such script.
  bool fetch();
  bool is_fetching() const { return fetch_.has_value(); }
  // Whether the script has trained on since the roster got its state.
  bool is_outdated() const;
  void tick();

  void take(WorkerId worker, const protocol::ScriptState& state);
  void take(WorkerId worker, const protocol::Chunk& chunk, const Payload& payload);
  void take(WorkerId worker, const protocol::FetchScriptState& request);
  void take(WorkerId worker, const protocol::ChunksTaken& taken);

 private:
  // A large state goes to the disk if memory is short.
  class DraftPool final : public BufferPool {
   public:
    explicit DraftPool(MakeDraft make_draft) : make_draft_(std::move(make_draft)) {}
    MutablePayload take(std::size_t size) override { return HeapPool().take(size); }
    std::unique_ptr<Draft> draft(std::size_t size) override { return make_draft_(size); }

   private:
    MakeDraft make_draft_;
  };
  struct Fetch {
    WorkerId worker;
    Incarnation incarnation = 0;
    Time heard{};  // Time of the request, or of the last chunk.
  };
  struct Incoming {
    WorkerId worker;
    core::Receiver receiver;
  };

  core::Outbox& out_;
  Roster& roster_;
  const core::RunStats& stats_;
  DraftPool pool_;
  std::uint64_t received_at_;  // Applied batches when the last state arrived.
  std::optional<Fetch> fetch_;
  std::optional<Incoming> incoming_;
  std::map<WorkerId, core::Sender> outgoing_;
};

}  // namespace paceline::parameter_server
