#pragma once

#include <memory>

#include "paceline/coding/code.h"
#include "paceline/parameter_server/push/push.h"

namespace paceline::parameter_server::coded {

// A push is a word of a linear gradient code: a weighted sum of the gradients of a worker's
// partitions. The servers decode the sum over all partitions from the words that they have.
std::shared_ptr<GradientEncoder> make_code_word_maker(const EncoderOptions& options,
                                                      const coding::GradientCode& code);
std::unique_ptr<PushMerger> make_code_word_merger(const protocol::Configure& configure,
                                                  std::unique_ptr<coding::GradientCode> code);

// Returns true if each word is the plain sum of one group's partitions, as under frc. Only such a
// code can take lossy words. Any other decoding would amplify their errors, by factors that depend
// on who was late.
bool sends_group_sums(const coding::GradientCode& code);

}  // namespace paceline::parameter_server::coded
