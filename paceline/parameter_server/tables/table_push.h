#pragma once

#include <memory>

#include "paceline/parameter_server/push/push.h"

// Pushes of a model with tables (ADR 34). Each of these two wraps its counterpart for the dense
// values, and returns that as it is if there are no tables.
namespace paceline::parameter_server {

// The encoder gives the trainer its tables, and puts the rows of their gradients in front of each
// shard's payload. `dense` must compute exactly one gradient for each step.
std::shared_ptr<GradientEncoder> with_tables(std::shared_ptr<GradientEncoder> dense,
                                             const EncoderOptions& options);

// The merger passes on the weighted mean of each row that a push has touched, in ascending order
// and as a block of its own. A push without that row counts as zeros.
std::unique_ptr<PushMerger> with_tables(std::unique_ptr<PushMerger> dense,
                                        const protocol::Configure& configure);

}  // namespace paceline::parameter_server
