#!/bin/sh
# A Slurm job that survives a requeue, and the loss of any node. Submit it from a directory that all nodes share:
#
#   sbatch --gpus-per-node=4 examples/slurm.sbatch train.py --epochs 10
#
# A loop of your own needs depends_on_iteration_count=False, or --accept-difference counter before train.py.
# Otherwise the requeued job refuses to resume it.
#
# Each node runs one task, with one worker per GPU.
# Request about four CPUs per GPU, because Slurm's default is one per task.
# With a range of nodes, a requeued job need not wait for the replacement of a lost node.
#SBATCH --nodes=2-3
#SBATCH --cpus-per-task=16
#SBATCH --requeue
#SBATCH --no-kill
#SBATCH --open-mode=append

# srun runs on the first node. The tasks write to the log themselves, so the log continues if that node is lost.
log=$(readlink "/proc/$$/fd/1")

# Before a requeue Slurm sends SIGTERM, and the run saves its model.
# In some versions of Slurm, srun does not inherit --cpus-per-task.
srun --no-kill --cpus-per-task="$SLURM_CPUS_PER_TASK" sh -c 'exec "$@" >>"$0" 2>&1' "$log" \
  paceline run --resume auto "$@"
