#pragma once

#include <cstddef>
#include <cstdint>

#include "paceline/python_bridge/state_buffer.h"

// The Python package reaches a core::ps::Worker through these functions, under a
// policy. exchange.h explains them, and Exchange::Answer gives the numbers. One thread calls them
// at a time. A call that may answer Wait blocks for up to 100 ms first, so that Python can look for
// signals in between.
extern "C" {

// Makes this process a worker. Returns 0, or 1 with a message in `error`. `description` is JSON:
//
//   {"folder": "...", "rank": 0, "local": 0, "from_agent": 5, "to_agent": 6,
//    "tensors": [{"name": "w", "shape": [3, 3], "is_buffer": false, "aliases": [], "group": 0}],
//    "untrained": "", "epoch_positions": 100, "last_step": 0, "reads_ahead": 0,
//    "start": {"step": 0, "epoch_step": 0, "batch_size": 32},
//    "optimizers": [{"name": "sgd", "momentum": 0.9}], "scalars": [], ...}
//
// core::ps::TrainerInfo explains most keys. `optimizers` has an entry for each parameter group.
// `vectors` and `scalars` are the state that the servers begin with (core::ps::OptimizerStart).
int paceline_policy_join(const char* description, const float* vectors, std::size_t count,
                         char* error, std::size_t size);

// A batch has two numbers: its first position and their count.
int paceline_policy_next(std::uint64_t until, std::uint64_t* batch);
// Writes at most `most` batches, and returns how many it wrote.
std::size_t paceline_policy_upcoming(std::uint64_t* batches, std::size_t most);
int paceline_policy_read(std::uint64_t offset, float* values, std::uint64_t count);
void paceline_policy_write(std::uint64_t offset, const float* values, std::uint64_t count);
void paceline_policy_announce(std::uint64_t offset);
// `groups` is JSON like `optimizers` above, with "lr" and "skipped" in each entry
// (protocol::Hyperparameters). An empty list says that the step is not finite. The last three
// arguments are the fields of protocol::Reduction.
void paceline_policy_end_step(const char* groups, double weight, float max_norm, float max_value);
// The arguments are the fields of protocol::ScriptTiming.
void paceline_policy_timing(double step_seconds, double side_seconds, double run_seconds);
void paceline_policy_report(const char* kind, const char* text);  // A difference from one machine.
// Adds a doubt to the run's summary. Unlike a difference, it does not wait for the next push.
void paceline_policy_report_unchecked(const char* kind, const char* text);
// The script has ended. `has_failed` says that the script has raised an exception.
// Returns Return if the script need not wait for the run.
int paceline_policy_finish(int has_failed);

// Writes the addresses and sizes of at most `most` shards. Returns how many exist.
std::size_t paceline_policy_views(float** addresses, std::uint64_t* counts, std::size_t most);
void paceline_policy_done();
// Writes the `start` of the run's first script. It is known once next() has given a position.
void paceline_policy_start(char* text, std::size_t size);

// Sends the run the script's state for its checkpoints. With null, the run keeps its older state.
void paceline_policy_give_state(const paceline::script::StateBuffer* state);
// Returns the state that the script must load before its first batch, or null.
paceline::script::StateBuffer* paceline_policy_first_state();
// Asks the servers for their optimizer's state. The next function waits for the answer.
void paceline_policy_fetch_optimizer();
// Writes that state in the layout of paceline_policy_join(), and returns Return. After the run's
// end, the state comes from its checkpoint. Returns Over if this machine has no such checkpoint.
int paceline_policy_optimizer(float* vectors, std::size_t count, float* scalars,
                              std::size_t scalar_count);

// The worker is to leave the run after the step that it is in. Any thread may call this.
void paceline_policy_drain();
// After Over, this writes the reason and returns the worker's exit code. `run_exit_code` gets the
// code of the whole run, or -1 if the run goes on.
int paceline_policy_ending(char* why, std::size_t size, int* run_exit_code);
void paceline_policy_leave();

}  // extern "C"
