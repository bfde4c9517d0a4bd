#pragma once

#include "paceline/base/matrix_view.h"

namespace paceline::coding {

// Adds left times right to `out`. Unlike Eigen, it chooses its vector instructions at run time,
// and gives the same bits on all machines.
void add_product(MatrixView<const float> left, MatrixView<const float> right,
                 MatrixView<float> out);

}  // namespace paceline::coding
