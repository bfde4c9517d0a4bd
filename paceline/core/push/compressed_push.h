#pragma once

#include <memory>

#include "paceline/core/push/push.h"

namespace paceline::core {

// Sends another maker's pushes in fewer bytes (packing.h). What packing leaves out of one push is
// added to the next (error feedback), so nothing is lost in the long run. The parameters come in
// fewer bytes, too.
//
// Source: Seide et al., "1-Bit Stochastic Gradient Descent", Interspeech 2014, for error feedback.
std::shared_ptr<PushMaker> make_compressed_maker(std::shared_ptr<PushMaker> maker,
                                                 const MakerOptions& options);

}  // namespace paceline::core
