#pragma once

#include <memory>

#include <nanobind/nanobind.h>

#include "paceline/sync/policy.h"

namespace paceline::python {

void bind_sync(nanobind::module_& module);
void bind_sim(nanobind::module_& module);
void bind_codes(nanobind::module_& module);

// `made` is a policy's spelling, or a policy written in Python.
std::unique_ptr<sync::SyncPolicy> adopt(nanobind::object made);

}  // namespace paceline::python
