// The `codes` command lists the values that code.scheme accepts.

#include <vector>

#include "paceline/algo/coding/registry.h"
#include "paceline/lab/commands.h"

namespace paceline::lab {

int cmd_codes(bool json) {
  std::vector<cli::Listed> list;
  const auto add = [&](const coding::CodeEntry& each) {
    list.push_back({each.name, each.spec, each.example, each.doc, each.source, each.file});
  };
  for (const coding::CodeEntry& code : coding::codes()) add(code);
  add(coding::low_rank_code());
  return cli::print_list("code", list, json);
}

}  // namespace paceline::lab
