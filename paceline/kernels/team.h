#pragma once

// The primitives in which all kernels are written (ADR 39). Each kind of processor has its own.
//
// A kernel is a struct whose call operator computes one block. A *team* runs that operator. On the
// CPU a team is one thread with its vector lanes. On a GPU it is a thread block, all of whose
// threads run the operator. So a kernel writes memory only within the bodies of the team's loops.
#ifdef PACELINE_CUDA
#include "paceline/kernels/cuda_team.cuh"
#else
#include "paceline/kernels/cpu_team.h"
#endif
