#pragma once

#include <memory>

#include "paceline/lockstep/worker/script_loop.h"

namespace paceline::lockstep {

// The role of one script in lockstep. The driver calls step(), which hands each input to a
// part. The script calls the parts, after link().set_time(). Nothing blocks, and the caller
// serialises all calls. A script's call may queue outputs, which the next step() returns.
//
// Invariant: a broken link abandons all rounds, so no message is ever repeated.
class Worker {
 public:
  Worker(WorkerOptions options, BufferPool& pool,
         processing::Processor& processor = processing::serial_processor())
      : phase_(new PhaseParts{std::move(options), link_, pool, processor}) {}

  // SaveNow, and StopRequested::saves_cache, make it emit a Save of its replica between two steps.
  // TimerFired{TimerId::Wake} does nothing but fetch the queued outputs.
  core::Outputs step(Time now, const core::Input& input);
  // Replaces all parts but the link, and so the vector too. The script calls this after flush().
  void begin_phase(protocol::Enroll next);

  WorkerLink& link() { return link_; }
  ScriptState& script() { return phase_->script; }
  const ScriptState& script() const { return phase_->script; }
  ScriptLoop& loop() { return phase_->loop; }
  RoundQueue& rounds() { return phase_->rounds; }

 private:
  struct PhaseParts {
    const WorkerOptions options;
    WorkerLink& link;
    BufferPool& pool;
    processing::Processor& processor;
    ScriptState script{options.script, pool, processor};
    Exchanger exchanger{options.script.tensors, link.out(), pool};
    RoundQueue rounds{script, exchanger, link.out(), options.keeps_origin};
    StateTransfer transfer{options.script, link.out(), pool};
    ScriptLoop loop{options, link, script, rounds, transfer};
  };

  void on(const core::Started&) { link_.connect(phase_->options.coordinator); }
  void on(const core::PeerUp& up);
  void on(const core::PeerDown& down);
  void on(const core::Received& received);
  void on(const core::TimerFired& fired);
  void on(const core::SaveNow&) { link_.request_save(); }
  void on(const core::StopRequested& request);
  template <typename Other>
  void on(const Other&) {}
  void take(const protocol::Message& message, const Payload& payload);  // from the coordinator

  WorkerLink link_;
  std::unique_ptr<PhaseParts> phase_;
};

}  // namespace paceline::lockstep
