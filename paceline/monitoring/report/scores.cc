#include "paceline/monitoring/report/scores.h"

#include <algorithm>
#include <cmath>
#include <vector>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/report/json_field.h"

namespace paceline::monitoring {
namespace {

// Classes are imbalanced if the most frequent one has over this many times the rarest's samples.
constexpr double kImbalance = 4;
constexpr std::size_t kClassesShown = 6;

Json classes_json(const DataFacts& data, const std::vector<double>& recall) {
  if (data.class_counts.empty()) return nullptr;
  const bool has_recall = recall.size() == data.class_counts.size();
  Json classes = Json::array();
  for (std::size_t c = 0; c < data.class_counts.size(); ++c) {
    classes.push_back(
        {{"label", c < data.labels.size() ? data.labels[c] : cat(c)},
         {"samples", data.class_counts[c]},
         {"recall", has_recall && !std::isnan(recall[c]) ? Json(recall[c]) : Json()}});
  }
  return classes;
}

std::optional<bool> beats_baseline(const DataFacts& data, const core::EvaluationStats& scores) {
  if (scores.accuracy && data.baseline_accuracy) return *scores.accuracy > *data.baseline_accuracy;
  if (scores.loss && data.baseline_loss) return *scores.loss < *data.baseline_loss;
  return std::nullopt;
}

// A regression's loss is a mean squared error.
std::optional<double> r2_of(const DataFacts& data, const core::EvaluationStats& scores) {
  const bool is_regression = data.class_counts.empty() && !scores.accuracy;
  if (!is_regression || !scores.loss || !(data.baseline_loss > 0)) return std::nullopt;
  return 1 - *scores.loss / *data.baseline_loss;
}

std::string baseline_rule(const Json& summary) {
  return cat("always predicting the ",
             number(summary, "baseline_accuracy") ? "most frequent class" : "test set's mean");
}

double samples_of_class(const Json& entry) { return number(entry, "samples").value_or(0); }

}  // namespace

Json scores_json(const std::optional<DataFacts>& data, const core::EvaluationStats* evaluation) {
  const DataFacts facts = data.value_or(DataFacts{});
  const core::EvaluationStats scores = evaluation ? *evaluation : core::EvaluationStats{};
  Json out;
  out["baseline_accuracy"] = or_null(facts.baseline_accuracy);
  out["baseline_loss"] = or_null(facts.baseline_loss);
  out["beats_baseline"] = or_null(beats_baseline(facts, scores));
  out["r2"] = or_null(r2_of(facts, scores));
  out["train_samples"] = data ? Json(facts.train_samples) : Json();
  out["classes"] = classes_json(facts, scores.recall);
  return out;
}

std::string baseline_text(const Json& summary) {
  const auto accuracy = number(summary, "baseline_accuracy");
  const auto loss = number(summary, "baseline_loss");
  if (!accuracy && !loss) return {};
  return cat(
      accuracy ? cat("accuracy ", fixed(100 * *accuracy, 2), "%") : cat("loss ", fixed(*loss, 4)),
      " (", baseline_rule(summary), ")");
}

std::string recall_text(const Json& summary) {
  const Json& all = list(summary, "classes");
  std::vector<Json> classes(all.begin(), all.end());
  const auto has_recall = [](const Json& entry) { return number(entry, "recall").has_value(); };
  if (std::ranges::none_of(classes, has_recall)) return {};
  std::ranges::stable_sort(classes, {}, samples_of_class);
  if (kImbalance * samples_of_class(classes.front()) >= samples_of_class(classes.back())) return {};
  std::vector<std::string> parts;
  for (const Json& entry : classes) {
    if (parts.size() == kClassesShown) {
      parts.push_back(cat("… summary.json has all ", classes.size()));
      break;
    }
    const auto recall = number(entry, "recall");
    parts.push_back(cat("'", printable(text(entry, "label")), "' ",
                        recall ? cat(fixed(100 * *recall, 1), "%") : "not tested"));
  }
  return join(parts, " · ");
}

std::string best_model_text(const Json& summary) {
  const Json& best = field(summary, "best");
  if (!best.is_object()) return {};
  std::string words = cat("at epoch ", fixed(number(best, "epoch").value_or(0), 1), " (",
                          whole_number(best, "samples"), " samples)");
  if (field(summary, "stopped_early") == true)
    words += cat("; the run stopped early, after ", whole_number(summary, "samples"), " samples");
  return words;
}

std::string baseline_warning(const Json& summary) {
  if (field(summary, "beats_baseline") != false) return {};
  const auto loss = number(summary, "test_loss");
  if (loss && loss < number(summary, "baseline_loss")) {
    return cat("the model is no more accurate than ", baseline_rule(summary),
               ". Its loss is lower, so its probabilities may still be useful");
  }
  return cat("the model is no better than ", baseline_rule(summary));
}

}  // namespace paceline::monitoring
