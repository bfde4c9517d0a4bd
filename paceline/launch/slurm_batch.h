#pragma once

// Slurm ends a batch job when its script exits. That script and its srun run on the job's first
// node, the batch host. With --no-kill, a job that has lost its batch host would keep its other
// nodes until its time limit. So the run's last host ends such a job.
namespace paceline::launch {

// Returns true if a batch script has started this task, and the script's node does not answer.
bool has_lost_batch_host();

// Runs the batch script again, so that its remaining commands run and Slurm gets its exit code.
// Cancels a job that Slurm cannot requeue.
void requeue_batch_job();
void cancel_batch_job();

}  // namespace paceline::launch
