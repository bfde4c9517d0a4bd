#pragma once

#include <variant>

namespace paceline::kernels {
struct Copy;
struct Fill;
struct Rebase;
struct Gather;
struct Scatter;
struct Checksum;
struct StoreMean;
struct MeasureMean;
struct Update;
struct EncodePush;
struct EncodePull;
struct DecodePull;
struct StoreBFloat16Mean;
}  // namespace paceline::kernels

namespace paceline::processing {

// Refers to a kernel. Every processor compiles the kernels of this list.
using AnyKernel =
    std::variant<const kernels::Copy*, const kernels::Fill*, const kernels::Rebase*,
                 const kernels::Gather*, const kernels::Scatter*, const kernels::Checksum*,
                 const kernels::StoreMean*, const kernels::MeasureMean*, const kernels::Update*,
                 const kernels::EncodePush*, const kernels::EncodePull*, const kernels::DecodePull*,
                 const kernels::StoreBFloat16Mean*>;

}  // namespace paceline::processing
