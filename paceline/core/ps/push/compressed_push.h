#pragma once

#include <memory>

#include "paceline/core/ps/push/push.h"

namespace paceline::core::ps {

// Compresses another maker's pushes, and decompresses the parameters for it. The maker adds the
// compression error of one push to the next (error feedback), so nothing is lost in the long run.
//
//
// Source: Seide et al., "1-Bit Stochastic Gradient Descent", Interspeech 2014, for error feedback.
std::shared_ptr<PushMaker> make_compressed_maker(std::shared_ptr<PushMaker> maker,
                                                 const MakerOptions& options);

}  // namespace paceline::core::ps
