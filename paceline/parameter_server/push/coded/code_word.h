#pragma once

#include <memory>

#include "paceline/algo/coding/code.h"
#include "paceline/parameter_server/push/push.h"

namespace paceline::core::ps::coded {

// A push is a word of a linear gradient code: a weighted sum of the gradients of a worker's
// partitions. The servers decode the sum over all partitions from the words that they have.
std::shared_ptr<GradientEncoder> make_code_word_maker(const EncoderOptions& options,
                                                      const coding::GradientCode& code);
std::unique_ptr<PushMerger> make_code_word_merger(const protocol::Configure& configure,
                                                  std::unique_ptr<coding::GradientCode> code);

}  // namespace paceline::core::ps::coded
