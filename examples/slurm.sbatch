#!/bin/sh
# A Slurm job that resumes after a requeue. Submit it from a directory that all nodes share:
#
#   sbatch --gpus-per-node=4 examples/slurm.sbatch train.py --epochs 10
#
# Each node runs one task, with one worker per GPU.
# Request about four CPUs per GPU, because Slurm's default is one per task.
#SBATCH --nodes=3
#SBATCH --cpus-per-task=16
#SBATCH --requeue
#SBATCH --no-kill
#SBATCH --open-mode=append

# Before a requeue Slurm sends SIGTERM, and the run saves its model.
# In some versions of Slurm, srun does not inherit --cpus-per-task.
srun --no-kill --cpus-per-task="$SLURM_CPUS_PER_TASK" paceline run --resume auto "$@"
