// The `code` command shows who computes and sends what under a code, and its accuracy and speed.

#include <algorithm>
#include <chrono>
#include <cstring>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/coding/encode.h"
#include "paceline/coding/trial.h"
#include "paceline/experiments/code_dump.h"
#include "paceline/experiments/code_question.h"
#include "paceline/experiments/commands.h"
#include "paceline/launch/console/output.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/table.h"

namespace paceline::experiments {
namespace {

using coding::CodeShape;
using coding::GradientCode;
using monitoring::Json;

constexpr std::size_t kSets = 1000;
constexpr std::size_t kTried = 64;                     // Floats on which errors are measured.
constexpr std::size_t kTimed = std::size_t{1} << 25U;  // Most floats in a timing.

struct Speed {
  double encode = 0;  // Bytes read per second.
  double decode = 0;
  double copy = 0;
};

// Returns the smallest number of workers that compute any one partition.
std::uint32_t fewest_holders(const GradientCode& code) {
  std::vector<std::uint32_t> holders(code.shape().partitions);
  for (std::uint32_t w = 0; w < code.shape().workers; ++w) {
    for (const std::uint32_t p : code.partitions_of(w)) ++holders[p];
  }
  return std::ranges::min(holders);
}

// Returns the least that a worker must send of `numbers` independent numbers with this assignment.
// If the `s` workers that send most are missing, the other holders of a partition must still
// determine its gradient (docs/explanation/low-rank.md, proposition 1). Returns null for an
// approximate code, which need not give the exact sum.
std::optional<std::uint64_t> min_share(const GradientCode& code, std::uint64_t numbers) {
  if (code.is_approximate()) return std::nullopt;
  return coding::component_length(numbers, fewest_holders(code) - code.shape().stragglers);
}

std::optional<std::uint64_t> lower_bound(const CodeQuestion& question) {
  if (!question.rank) return min_share(*question.code, question.size);
  const std::uint64_t rank = *question.rank;
  return min_share(*question.code, rank * (question.layer->rows + question.layer->columns - rank));
}

// The code of Ye and Abbe reaches the bound for gradients of full rank.
std::optional<std::uint64_t> floats_rank_agnostic(const CodeQuestion& question) {
  return question.rank ? min_share(*question.code, question.size) : std::nullopt;
}

// Sufficient factors are the layer's input and output gradient for each sample. Each sample goes to
// s + 1 workers, as under frc. The rank counts as the samples of one group, as on the parameter
// server.
std::optional<std::uint64_t> floats_sufficient_factors(const CodeQuestion& question) {
  if (!question.rank) return std::nullopt;
  const CodeShape& shape = question.code->shape();
  const std::uint64_t groups = shape.partitions / question.code->partitions_in_group();
  const std::uint64_t samples = groups * *question.rank * (shape.stragglers + 1);
  return coding::component_length(samples * (question.layer->rows + question.layer->columns),
                                  shape.workers);
}

// Counts what a worker sends of one gradient.
std::uint64_t floats_sent(const CodeQuestion& question) {
  if (question.decomposition) return *question.decomposition;
  const std::uint64_t numbers = question.sketch ? question.sketch->size() : question.size;
  return coding::component_length(numbers, question.code->shape().components);
}

// A dump needs vectors of the full size. Shorter vectors are enough to find the worst error.
std::optional<coding::Trial> try_out(const CodeQuestion& question, const CodeArgs& args) {
  if (question.uses_rank()) {
    return coding::try_low_rank(*question.code, *question.layer, question.low_rank, kSets,
                                args.seed);
  }
  const bool dumps_vectors = !args.dump.empty() && (args.size || question.layer);
  const std::size_t size =
      dumps_vectors ? question.size : std::min<std::size_t>(question.size, kTried);
  if (size * question.code->shape().partitions > kMaxDumped) return std::nullopt;
  return coding::try_code(*question.code, size, kSets, args.seed);
}

double seconds_of(const auto& work) {
  const auto begin = std::chrono::steady_clock::now();
  work();
  return std::chrono::duration<double>(std::chrono::steady_clock::now() - begin).count();
}

// Times encoding, decoding, and a plain copy of what decoding reads. They take turns, in float32,
// and each result is the median of five runs.
Speed measure(GradientCode& code, std::uint64_t size, const std::vector<std::uint32_t>& survivors) {
  const CodeShape& shape = code.shape();
  std::uint32_t worker = 0;  // The worker with the highest load.
  while (code.partitions_of(worker).size() < shape.load) ++worker;
  const std::size_t held = shape.load;
  const std::size_t max_count = kTimed / (held + 2 * survivors.size() + 2);
  const auto count = static_cast<std::size_t>(std::min<std::uint64_t>(size, max_count));
  const std::size_t length = coding::component_length(count, shape.components);
  const std::vector<std::vector<float>> gradients(held, std::vector<float>(count, 0.5F));
  const std::vector<std::vector<float>> sent(survivors.size(), std::vector<float>(length, 0.25F));
  std::vector<std::vector<float>> copies(survivors.size(), std::vector<float>(length));
  std::vector<float> payload(length);
  std::vector<float> sum(count);
  const std::vector<std::span<const float>> parts(gradients.begin(), gradients.end());
  const std::vector<std::span<const float>> payloads(sent.begin(), sent.end());
  const auto decoding = code.decoding_of(survivors);
  if (!decoding) return {};
  std::vector<std::size_t> used;  // Each payload, once for each time that decoding reads it.
  for (std::size_t c = 0; c < shape.components; ++c) {
    for (std::size_t i = 0; i < survivors.size(); ++i) {
      if ((*decoding)->at(c, i) != 0) used.push_back(i);
    }
  }
  std::vector<double> encode;
  std::vector<double> decode;
  std::vector<double> copy;
  for (int round = 0; round < 6; ++round) {
    encode.push_back(seconds_of([&] { coding::encode<float>(code, worker, parts, payload); }));
    decode.push_back(seconds_of([&] { coding::decode<float>(**decoding, payloads, sum); }));
    copy.push_back(seconds_of([&] {
      for (const std::size_t i : used) {
        std::memcpy(copies[i].data(), sent[i].data(), length * sizeof(float));
      }
    }));
  }
  const auto per_second = [](std::size_t floats, std::vector<double> took) {
    took.erase(took.begin());  // The first call warms the caches.
    std::ranges::sort(took);
    return static_cast<double>(floats * sizeof(float)) / std::max(1e-9, took[took.size() / 2]);
  };
  return {per_second(held * count, encode), per_second(used.size() * length, decode),
          per_second(used.size() * length, copy)};
}

// ---- words ----

// The error of a square sketch depends on luck, so one good trial says little.
bool is_exact(const CodeQuestion& question, const std::optional<coding::Trial>& trial) {
  constexpr double kLargestRounding = 1e-4;
  if (question.code->is_approximate()) return false;
  if (question.sketch && question.low_rank.sketch == coding::SketchKind::Square) return false;
  return !trial || (trial->error_float && *trial->error_float <= kLargestRounding);
}

const char* result_text(const CodeQuestion& question, const std::optional<coding::Trial>& trial) {
  if (question.code->is_approximate()) return "an estimate of the sum";
  return is_exact(question, trial) ? "the exact sum" : "the sum with amplified rounding errors";
}

Json code_json(const CodeQuestion& question, const std::optional<coding::Trial>& trial,
               const Speed& speed) {
  const GradientCode& code = *question.code;
  const CodeShape& shape = code.shape();
  Json assignment = Json::array();
  Json load = Json::array();
  for (std::uint32_t w = 0; w < shape.workers; ++w) {
    const auto held = code.partitions_of(w);
    assignment.push_back(std::vector(held.begin(), held.end()));
    load.push_back(held.size());
  }
  return {
      {"scheme", question.name},
      {"spec", question.spec},
      {"n", shape.workers},
      {"k", shape.partitions},
      {"s", shape.stragglers},
      {"d", shape.load},
      {"m", shape.components},
      {"exact", is_exact(question, trial)},
      {"assignment", std::move(assignment)},
      {"load", std::move(load)},
      {"rank", monitoring::or_null(question.rank)},
      {"floats_sent", floats_sent(question)},
      {"indices_sent", question.decomposition ? Json(coding::index_count(*question.rank)) : Json()},
      {"floats_full", question.size},
      {"floats_rank_agnostic", monitoring::or_null(floats_rank_agnostic(question))},
      {"floats_sufficient_factors", monitoring::or_null(floats_sufficient_factors(question))},
      {"lower_bound", monitoring::or_null(lower_bound(question))},
      {"survivor_sets", trial ? Json(trial->survivor_sets.size()) : Json()},
      {"exhaustive", trial ? Json(trial->exhaustive) : Json()},
      {"worst_relative_error",
       {{"float32", monitoring::or_null(trial ? trial->error_float : std::nullopt)},
        {"float64", monitoring::or_null(trial ? trial->error_double : std::nullopt)}}},
      {"worst_condition",
       monitoring::or_null(trial ? std::optional(trial->amplification) : std::nullopt)},
      {"encode_bytes_per_second", speed.encode},
      {"decode_bytes_per_second", speed.decode},
      {"memcpy_bytes_per_second", speed.copy}};
}

// Each worker has a row, and each partition a column.
std::string drawn(const GradientCode& code) {
  const CodeShape& shape = code.shape();
  if (shape.workers > 40 || shape.partitions > 72) {
    return cat("  (", shape.workers, " workers by ", shape.partitions,
               " partitions; --json lists them)\n");
  }
  std::string out;
  for (std::uint32_t w = 0; w < shape.workers; ++w) {
    std::string row(shape.partitions, '.');
    for (const std::uint32_t p : code.partitions_of(w)) row[p] = '#';
    out += cat(padded(cat("  worker ", w), 12), row, "\n");
  }
  return out;
}

std::string error_text(std::optional<double> error) {
  if (!error) return "not accepted";
  char text[32];
  std::snprintf(text, sizeof(text), "%.1e", *error);
  return text;
}

std::string percent_text(std::uint64_t part, std::uint64_t whole, int decimals) {
  return cat(fixed(100.0 * static_cast<double>(part) / static_cast<double>(whole), decimals), "%");
}

// Compares this code with its rivals and with the bound.
std::string comparison_text(const CodeQuestion& question) {
  using enum monitoring::Table::Align;
  const CodeShape& shape = question.code->shape();
  monitoring::Table table({{"for one worker"},
                           {"floats sent", Right},
                           {"of the gradient", Right},
                           {"batch computed", Right}});
  const auto add = [&](const char* name, std::optional<std::uint64_t> sent,
                       const std::string& work) {
    if (sent) table.add({name, cat(*sent), percent_text(*sent, question.size, 2), work});
  };
  const std::string work = percent_text(shape.load, shape.partitions, 1);
  add("no code", question.size, percent_text(1, shape.workers, 1));
  add("best general-purpose code", floats_rank_agnostic(question), work);
  add("sufficient factors", floats_sufficient_factors(question),
      percent_text(shape.stragglers + 1, shape.workers, 1));
  add("this code", floats_sent(question), work);
  add("lower bound", lower_bound(question), work);
  return table.text();
}

std::string rank_notes(const CodeQuestion& question) {
  if (!question.rank) return {};
  const std::uint32_t rank = *question.rank;
  std::string out =
      cat("\nSufficient factors are the layer's inputs and output gradients, for ", rank,
          " samples in ", question.code->groups().size() > 1 ? "each group" : "the batch",
          ".\nThe bound holds for codes that carry any gradients whose sum has rank ", rank, ".\n");
  if (question.decomposition) {
    out += cat("On the parameter server this code sends ", rank,
               " rows, and the weights that make the other rows.\nThat is the bound, and ",
               coding::index_count(rank), " floats for the row count and the row indices.\n");
  } else if (!question.sketch) {
    out += "This rank would save too little, so this code sends the whole layer.\n";
  } else if (question.sketch->rows > rank) {
    out += cat("This code's sketch has ", question.sketch->columns, " columns and ",
               question.sketch->rows, " rows, where ", rank,
               " of each would suffice.\nThe spare ones damp rounding errors and check the sum.\n");
  } else {
    out += "A square sketch has nothing to spare, so it cannot check the sum. Runs refuse it.\n";
  }
  return out;
}

std::string speed_text(double bytes_per_second) {
  return cat(fixed(bytes_per_second / 1e9, 1), " GB/s");
}

std::string text_of(const CodeQuestion& question, const std::optional<coding::Trial>& trial,
                    const Speed& speed) {
  const GradientCode& code = *question.code;
  const CodeShape& shape = code.shape();
  std::string out =
      cat(question.spec, " of ", shape.workers, " workers, ", shape.partitions, " partitions: any ",
          shape.workers - shape.stragglers, " give ", result_text(question, trial), "\n\n");
  out += cat(drawn(code), "\n", comparison_text(question), rank_notes(question));
  monitoring::Table table({{""}, {"", monitoring::Table::Align::Right}});
  if (trial) {
    table.add({cat("sets of ", shape.workers - shape.stragglers, " workers tried"),
               cat(trial->exhaustive ? "all " : "", trial->survivor_sets.size())});
    table.add({"worst relative error in float32", error_text(trial->error_float)});
    if (!question.uses_rank())
      table.add({"worst relative error in float64", error_text(trial->error_double)});
    table.add({"decoding magnifies rounding up to", cat(fixed(trial->amplification, 1), " times")});
  } else {
    table.add({"worst error", "not tried: the layer is too large"});
  }
  const char* const scope = question.uses_rank() ? ", without the low rank" : "";
  table.add({cat("encoding speed", scope), speed_text(speed.encode)});
  table.add({cat("decoding speed", scope), speed_text(speed.decode)});
  table.add({"memory copy, for comparison", speed_text(speed.copy)});
  return cat(out, "\n", table.text());
}

}  // namespace

int cmd_code(const CodeArgs& args) {
  auto question = read_question(args);
  if (!question) return report_error(question.error(), args.json);
  const auto trial = try_out(*question, args);
  if (!args.dump.empty()) {
    const Status dumped =
        trial ? dump_code(args.dump, *question->code, *trial, args.size || question->layer)
              : invalid("this is too much for text",
                        "take a smaller --size or --shape, or fewer workers", "--dump");
    if (!dumped) return report_error(dumped.error(), args.json);
  }
  std::vector<std::uint32_t> survivors;
  for (std::uint32_t w = 0; w + question->code->shape().stragglers < args.workers; ++w) {
    survivors.push_back(w);
  }
  const Speed speed = measure(*question->code, question->size, survivors);
  if (args.json) {
    print_json(code_json(*question, trial, speed));
  } else {
    print(text_of(*question, trial, speed));
  }
  return 0;
}

}  // namespace paceline::experiments
