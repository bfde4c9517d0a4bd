#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// Describes a policy for the command line, the configuration, the docs and the tests.
struct PolicyEntry {
  std::string name;     // "ssp"
  std::string spec;     // "ssp:S"
  std::string example;  // "ssp:3"
  std::string doc;      // what it does, in one or two sentences, then its options
  std::string source;   // "Ho et al. 2013"
  std::string file;     // "paceline/sync/ssp.cc"
  // `options` is the text after the colon. It is empty if there is no colon.
  std::function<Result<std::unique_ptr<PolicyBase>>(std::string_view options)> make;
};

std::span<const PolicyEntry> policies();

// Makes a policy from a spec such as "bsp", "ssp:3", "dssp:3-15" or
// "elastic_bsp:15,predictor=last". Errors say what is allowed and name the nearest known policy.
Result<std::unique_ptr<PolicyBase>> make_policy(std::string_view spec);

// Fails if the policy would wait for no worker, such as backup:4 with four workers.
Status check_workers(std::string_view spec, std::uint64_t workers);

// Splits a list of policies: "bsp,elastic_bsp:15,predictor=last,ssp:3" has three. Options contain
// commas too, so only a known name starts a new entry. `also` lists further names to accept.
Result<std::vector<std::string>> split_policies(std::string_view list,
                                                std::span<const std::string> also = {});

}  // namespace paceline::sync
