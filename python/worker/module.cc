// The extension paceline._worker makes a script's process a worker of its run.
#include "python/worker/module.h"

NB_MODULE(_worker, module) {
  // Daemon threads still refer to the worker when Python exits.
  nanobind::set_leak_warnings(false);
  paceline::python::bind_state_buffer(module);
  paceline::python::bind_tensor_list(module);
  paceline::python::bind_gradients(module);
  paceline::python::bind_gpu(module);
  paceline::python::bind_process(module);
  paceline::python::bind_checkpoint(module);
  paceline::python::bind_sparse(module);
  paceline::python::bind_lockstep(module);
  paceline::python::bind_audit(module);
  paceline::python::bind_optimizer(module);
  paceline::python::bind_policy(module);
  paceline::python::bind_partitions(module);
}
