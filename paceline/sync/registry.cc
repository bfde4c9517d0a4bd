#include "paceline/sync/registry.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/sync/asp.h"
#include "paceline/sync/backup_workers.h"
#include "paceline/sync/bsp.h"
#include "paceline/sync/dssp.h"
#include "paceline/sync/dssp_literal.h"
#include "paceline/sync/elastic_bsp.h"
#include "paceline/sync/k_sync.h"
#include "paceline/sync/limits.h"
#include "paceline/sync/ringmaster.h"
#include "paceline/sync/ssp.h"

namespace paceline::sync {
namespace {

using Made = Result<std::unique_ptr<PolicyBase>>;

template <typename Policy>
Made make_plain(std::string_view name, std::string_view options) {
  if (options.empty()) return std::make_unique<Policy>();
  return invalid(cat("policy '", name, "' takes no options, not '", options, "'"),
                 cat("write '", name, "'"));
}

// `what` names the number in an error.
Result<std::uint32_t> parse_number(std::string_view spec, std::string_view what,
                                   std::string_view text, std::uint32_t low, std::uint32_t high,
                                   std::string_view fix) {
  const std::optional<std::uint64_t> value = parse_uint(text);
  if (value && *value >= low && *value <= high) return static_cast<std::uint32_t>(*value);
  return invalid(cat("policy '", spec, "': expected an integer from ", low, " to ", high, " for ",
                     what, ", got '", text, "'"),
                 std::string(fix));
}

// Makes a policy whose only option is a number.
template <typename Policy>
Made make_counted(std::string_view name, std::string_view what, std::string_view options,
                  std::uint32_t low, std::string_view fix) {
  const std::string spec = options.empty() ? std::string(name) : cat(name, ":", options);
  const auto number = parse_number(spec, what, options, low, kMaxCount, fix);
  if (!number) return fail(number.error());
  return std::make_unique<Policy>(*number);
}

template <typename Policy>
Made make_dssp(std::string_view name, std::string_view options) {
  if (options.empty()) options = "3-15";  // The paper's range.
  const std::string spec = cat(name, ":", options);
  const std::string fix = cat("write '", name, ":3-15' (lower and upper bound in steps)");
  const std::size_t dash = options.find('-');
  if (dash == std::string_view::npos) {
    return invalid(cat("policy '", spec, "' needs a range of two bounds"), fix);
  }
  const auto low =
      parse_number(spec, "the lower bound", options.substr(0, dash), 0, kMaxAhead, fix);
  if (!low) return fail(low.error());
  const auto high =
      parse_number(spec, "the upper bound", options.substr(dash + 1), 0, kMaxAhead, fix);
  if (!high) return fail(high.error());
  if (*low > *high) {
    return invalid(
        cat("policy '", spec, "': the lower bound ", *low, " is above the upper bound ", *high),
        cat("write '", name, ":", *high, "-", *low, "'"));
  }
  return std::make_unique<Policy>(*low, *high);
}

Made make_elastic_bsp(std::string_view options) {
  ElasticBSP::Options made;
  if (options.empty()) return std::make_unique<ElasticBSP>(made);
  const std::string spec = cat("elastic_bsp:", options);
  for (const std::string_view option : split(options, ',')) {
    const bool is_first = option.data() == options.data();
    if (option == "predictor=last") {
      made.predictor = ElasticBSP::Predictor::Last;
    } else if (option == "predictor=mean") {
      made.predictor = ElasticBSP::Predictor::Mean;
    } else if (option == "points=paper") {
      made.points = ElasticBSP::Points::Paper;
    } else if (option == "points=future") {
      made.points = ElasticBSP::Points::Future;
    } else if (is_first && option.find('=') == std::string_view::npos) {
      const auto lookahead =
          parse_number(spec, "its lookahead", option, 1, kMaxAhead,
                       "write for example 'elastic_bsp:15' or 'elastic_bsp:15,predictor=last'");
      if (!lookahead) return fail(lookahead.error());
      made.lookahead = *lookahead;
    } else {
      return invalid(
          cat("policy '", spec, "': option '", option, "' is unknown"),
          "known: a lookahead first, predictor=mean, predictor=last, points=future, points=paper");
    }
  }
  return std::make_unique<ElasticBSP>(made);
}

Made make_ringmaster(std::string_view options) {
  if (options.empty()) return std::make_unique<Ringmaster>();
  return make_counted<Ringmaster>(
      "ringmaster", "its threshold", options, 1,
      "write for example 'ringmaster:16' (drops gradients that are 16 or more updates old)");
}

std::vector<PolicyEntry> make_entries() {
  return {
      {"bsp", "bsp", "bsp",
       "Every worker computes one batch, then all wait; the mean of their gradients is one update. "
       "If a worker dies, the others compute its batches until it is back.",
       "Valiant 1990", "paceline/sync/bsp.cc",
       [](std::string_view options) { return make_plain<BSP>("bsp", options); }},
      {"asp", "asp", "asp", "Each gradient is applied as soon as it arrives. No worker ever waits.",
       "Dean et al. 2012", "paceline/sync/asp.cc",
       [](std::string_view options) { return make_plain<ASP>("asp", options); }},
      {"ssp", "ssp:S", "ssp:3",
       cat("Like asp, but a worker waits while it is more than S steps ahead of the slowest one. "
           "S: 0 to ",
           kMaxCount, "."),
       "Ho et al. 2013", "paceline/sync/ssp.cc",
       [](std::string_view options) {
         return make_counted<SSP>("ssp", "its bound", options, 0,
                                  "write for example 'ssp:3' (steps that a worker may be ahead of "
                                  "the slowest); 'asp' has no bound");
       }},
      {"dssp", "dssp[:L-U]", "dssp:3-15",
       cat("DynamicSSP. Like asp, but a worker waits once it has pushed more than L times during "
           "the oldest running step. If that step is not due yet, the limit is U. 0 <= L <= U <= ",
           kMaxAhead, ", default 3-15."),
       "Zhao et al. 2019 (ICDCS), in our reading", "paceline/sync/dssp.cc",
       [](std::string_view options) { return make_dssp<DSSP>("dssp", options); }},
      {"dssp_literal", "dssp_literal[:L-U]", "dssp_literal:3-15",
       "DSSP exactly as published, to reproduce the paper's results. Nothing limits how far ahead "
       "a worker gets.",
       "Zhao et al. 2019 (ICDCS), Algorithms 1 and 2", "paceline/sync/dssp_literal.cc",
       [](std::string_view options) { return make_dssp<LiteralDSSP>("dssp_literal", options); }},
      {"elastic_bsp", "elastic_bsp[:R][,predictor=mean|last][,points=future|paper]",
       "elastic_bsp:15",
       cat("ElasticBSP. Like bsp, but fast workers make more steps than slow ones before all meet, "
           "so that hardly anybody waits. R: how many steps to look ahead, 1 to ",
           kMaxAhead,
           ", default 15. predictor: a worker's next step takes as long as its steps did on "
           "average "
           "(mean, the default), or as long as its last one (last). points: paper predicts from "
           "the "
           "last push, as the authors' program does; the default is future."),
       "Zhao et al. 2019 (ICDM)", "paceline/sync/elastic_bsp.cc", make_elastic_bsp},
      {"ringmaster", "ringmaster[:R]", "ringmaster:16",
       cat("Ringmaster ASGD. Like asp, but the servers drop a gradient that is R or more updates "
           "old, and its samples are trained again. R: 1 to ",
           kMaxCount, ", default ", Ringmaster::kThresholdPerWorker,
           " times the number of workers."),
       "Maranjyan et al. 2025", "paceline/sync/ringmaster.cc", make_ringmaster},
      {"k_sync", "k_sync:K", "k_sync:3",
       cat("The first K gradients of a superstep are one update. Slower workers stop, start the "
           "next "
           "superstep, and hand their samples to others. K: 1 to ",
           kMaxCount, "."),
       "Dutta et al. 2018", "paceline/sync/k_sync.cc",
       [](std::string_view options) {
         return make_counted<KSync>("k_sync", "its K", options, 1,
                                    "write for example 'k_sync:3' (gradients per superstep)");
       }},
      {"backup", "backup:B", "backup:1",
       cat("Like bsp, but nobody waits for the B slowest workers. Their gradients are dropped, and "
           "their samples go to others. B: 0 to ",
           kMaxCount, "."),
       "Chen et al. 2016", "paceline/sync/backup_workers.cc",
       [](std::string_view options) {
         return make_counted<BackupWorkers>(
             "backup", "its spare workers", options, 0,
             "write for example 'backup:1' (workers not waited for)");
       }},
  };
}

// The names in the York thesis, and ours.
constexpr std::pair<std::string_view, std::string_view> kAliases[] = {
    {"BSP", "bsp"},   {"ASP", "asp"},         {"SSP", "ssp"},
    {"DSSP", "dssp"}, {"DynamicSSP", "dssp"}, {"ElasticBSP", "elastic_bsp"}};

const PolicyEntry* find(std::string_view name) {
  for (const auto& [alias, ours] : kAliases) {
    if (name == alias) name = ours;
  }
  const auto entry = std::ranges::find(policies(), name, &PolicyEntry::name);
  return entry == policies().end() ? nullptr : &*entry;
}

tl::unexpected<Error> unknown(std::string_view name) {
  std::vector<std::string> names;
  for (const PolicyEntry& entry : policies()) names.push_back(entry.name);
  std::vector<std::string> accepted = names;
  for (const auto& [alias, ours] : kAliases) accepted.emplace_back(alias);
  const std::string near = nearest(name, accepted);
  return invalid(
      name.empty() ? std::string("a policy's name is missing")
                   : cat("policy '", name, "' is unknown"),
      cat(near.empty() ? "" : cat("did you mean '", near, "'? "), "known: ", join(names)));
}

std::string_view name_of(std::string_view spec) { return spec.substr(0, spec.find(':')); }

}  // namespace

std::span<const PolicyEntry> policies() {
  static const std::vector<PolicyEntry> all = make_entries();
  return all;
}

Result<std::unique_ptr<PolicyBase>> make_policy(std::string_view spec) {
  const std::string_view name = name_of(spec);
  const PolicyEntry* entry = find(name);
  if (entry == nullptr) return unknown(name);
  const bool has_options = name.size() < spec.size();
  const std::string_view options = has_options ? spec.substr(name.size() + 1) : std::string_view();
  if (!has_options || !options.empty()) return entry->make(options);
  return invalid(cat("policy '", spec, "': expected options after the colon"),
                 cat("write '", entry->example, "'"));
}

Status check_workers(std::string_view spec, std::uint64_t workers) {
  const std::string_view name = name_of(spec);
  const std::string_view options = name.size() < spec.size() ? spec.substr(name.size() + 1) : "1";
  const std::uint64_t spare = name == "backup" ? parse_uint(options).value_or(0) : 0;
  if (spare == 0 || spare < workers) return {};
  return invalid(cat("'", spec, "' would wait for none of ", workers, " workers"),
                 workers > 1 ? cat("write 'backup:", workers - 1, "' or less")
                             : "it needs two workers at least");
}

Result<std::vector<std::string>> split_policies(std::string_view list,
                                                std::span<const std::string> also) {
  std::vector<std::string> specs;
  for (const std::string_view part : split(list, ',')) {
    const std::string_view text = trim(part);
    const std::string_view name = name_of(text);
    const bool starts = find(name) != nullptr || std::ranges::find(also, name) != also.end();
    const bool continues = !starts && text.find('=') != std::string_view::npos && !specs.empty();
    if (starts) {
      specs.emplace_back(text);
    } else if (continues) {
      std::string& before = specs.back();
      before += cat(before.find_first_of(":(") == std::string::npos ? ":" : ",", text);
    } else {
      return unknown(name);
    }
  }
  return specs;
}

}  // namespace paceline::sync
