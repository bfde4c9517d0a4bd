#!/bin/sh
# A Slurm job that goes on after a requeue. Submit it in a folder that all nodes see:
#
#   sbatch --gpus-per-node=4 examples/slurm.sbatch train.py --epochs 10
#
#SBATCH --nodes=3
#SBATCH --requeue
#SBATCH --no-kill
#SBATCH --open-mode=append

# Before a requeue Slurm sends SIGTERM, and the run saves its model.
srun --no-kill paceline run --resume auto "$@"
