#pragma once

#include <string>
#include <string_view>
#include <typeinfo>

#include <boost/core/demangle.hpp>
#include <boost/mp11/algorithm.hpp>

#include "paceline/kernels/codec.h"
#include "paceline/kernels/tensors.h"
#include "paceline/kernels/update.h"
#include "paceline/kernels/vectors.h"
#include "paceline/processing/kernel_list.h"

namespace stand_in {

// Calls visit(null pointer to the kernel) for the kernel of this entry point, if it has one.
template <typename Visit>
void visit_kernel(std::string_view entry, const Visit& visit) {
  boost::mp11::mp_for_each<paceline::processing::AnyKernel>(
      [&]<typename Kernel>(const Kernel* type) {
        const std::string name = boost::core::demangle(typeid(Kernel).name());
        if (entry == "paceline_" + name.substr(name.rfind(':') + 1)) visit(type);
      });
}

}  // namespace stand_in
