#pragma once

#include <cstddef>
#include <cstdint>

#include "paceline/python_bridge/state_buffer.h"

// The Python package reaches a core::lockstep::Worker through these functions.
// Its parts in lockstep/worker explain them, and their enums give the numbers. One thread
// calls them at a time. A call that may answer Wait blocks for up to 100 ms first, so that Python
// can look for signals in between.
extern "C" {

// Makes this process a worker. Returns 0, or 1 with a message in `error`. `description` is JSON:
//
//   {"folder": "...", "rank": 0, "local": 0, "from_agent": 5, "to_agent": 6,
//    "tensors": [{"name": "w", "shape": [3, 3], "is_buffer": false, "aliases": []}],
//    "untrained": "", "units": 32, "least": 1, "grain": 1, "capacity": 32, "epoch_steps": 100,
//    "last_step": 0, "samples": 32, "must_split": false,
//    "phase": {"training": 0, ...}, ...}
//
// A further call begins the next phase (Worker::begin_phase).
int paceline_lockstep_join(const char* description, char* error, std::size_t size);
// Returns the vector: the header of len(tensors) + 1 floats, and then a flat gradient. It moves
// only with a new phase.
float* paceline_lockstep_vector();
void paceline_lockstep_discard_vector();  // It then takes no memory until the next exact step.

int paceline_lockstep_next(std::uint64_t epoch, std::uint64_t until, std::uint64_t sync_step);
int paceline_lockstep_flush();
int paceline_lockstep_linger(int is_sound);
// `has_failed` says that the script has raised an exception. The first call tells the agent.
int paceline_lockstep_finish(int is_sound, int has_failed);
// Only a snapshot has buffers.
void paceline_lockstep_done(const paceline::script::StateBuffer* model,
                            const paceline::script::StateBuffer* state,
                            std::uint64_t essential_bytes, int is_base);
// After Merge, the first of these returns the MergeTask as JSON. The others use its streams.
//
//   {"kind": 2, "depth": 120, "terms": [{"groups": 8, "to_base": 1, "to_weights": 0}],
//    "groups": 8 or null}
const char* paceline_lockstep_begin_task();
void paceline_lockstep_read_term(std::size_t term, std::byte* bytes, std::size_t size);
int paceline_lockstep_write_change(const std::byte* bytes, std::size_t size);  // 1: no memory
void paceline_lockstep_end_task(double base_norm, std::uint64_t hash, std::uint64_t optimizer_hash);
int paceline_lockstep_base_role();
// Returns JSON that is valid until the next call:
//
//   {"step": 7, "mode": "exact", "is_extra": false, "is_screened": true, "is_replay": false,
//    "parts": [{"begin": 224, "count": 10}], "rule": {"multiple": 1, ...},
//    "next_step": 7, "run_epoch": 0}
//
// The keys up to `rule` describe the last assignment, and `next_step` is the step of position().
// The modes are "alone", "exact" and "local". `run_epoch` is 2^63 when the training is over.
const char* paceline_lockstep_assignment();
paceline::script::StateBuffer* paceline_lockstep_restoring(int wants_model);  // or else the state
void paceline_lockstep_share_decisions(const paceline::script::StateBuffer* decisions);
paceline::script::StateBuffer* paceline_lockstep_take_decisions();
// These carry the payloads of protocol::SharedEvaluation. A new one also ends a wait, with Wait.
void paceline_lockstep_send_evaluation(const paceline::script::StateBuffer* payload);
paceline::script::StateBuffer* paceline_lockstep_take_evaluation();
void paceline_lockstep_count_saved(double seconds);
void paceline_lockstep_costs(std::uint64_t step, const float* micro_batches, std::size_t count);

// These two sleep for the step floor, as Stepper::floor() says.
void paceline_lockstep_ready(std::size_t offset, double weight);
void paceline_lockstep_set_precision(std::size_t offset, int precision);
int paceline_lockstep_lend(std::size_t offset, const float* tensor, std::size_t count);
void paceline_lockstep_read_mean(std::size_t offset, float* tensor, std::size_t count);
void paceline_lockstep_end_step(const float* sample, std::size_t count);
void paceline_lockstep_abort_step();
void paceline_lockstep_pin_step();
void paceline_lockstep_count_overhead(double seconds);
void paceline_lockstep_end_lap(double seconds, double age);
// `effect` is a protocol::Finding::Effect.
void paceline_lockstep_finding(int effect, const char* kind, const char* text,
                               std::uint64_t number);
// Takes the fields of a protocol::Projection as JSON, with null for a number that is not finite.
void paceline_lockstep_projection(const char* fields);
void paceline_lockstep_calibrated(std::uint32_t task, std::uint64_t nanoseconds);
// A protocol::Vote and a protocol::Tally, as JSON (records.h).
void paceline_lockstep_vote(const char* vote);
const char* paceline_lockstep_tally();
int paceline_lockstep_may_apply(double norm);
int paceline_lockstep_has_outcome();  // Any thread may call it.
int paceline_lockstep_await_mean(double* weight, double seconds);
int paceline_lockstep_begin_collective();
void paceline_lockstep_offer(double weight, double norm);  // Sleeps for the step floor too.
void paceline_lockstep_gathered();
// Any thread may call these four. The first returns the last protocol::Invitation as JSON.
const char* paceline_lockstep_group();
void paceline_lockstep_group_store(std::uint64_t id, std::uint32_t port);
void paceline_lockstep_group_failed(std::uint64_t id, const char* problem);
void paceline_lockstep_group_formed(std::uint64_t id);

// The worker is to leave the run after the step that it is in. Any thread may call this.
void paceline_lockstep_drain();
// After Over, this writes the reason and returns the worker's exit code. `run_exit_code` gets the
// code of the whole run, or -1 if the run goes on.
int paceline_lockstep_ending(char* why, std::size_t size, int* run_exit_code);
void paceline_lockstep_leave();

}  // extern "C"
