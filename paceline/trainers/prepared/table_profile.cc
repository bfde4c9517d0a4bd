#include "paceline/trainers/prepared/table_profile.h"

#include <algorithm>
#include <set>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/trainers/prepared/shared_marker.h"
#include "paceline/trainers/prepared/time_split.h"

namespace paceline::trainers {
namespace {

using Decision = FeatureProfile::Decision;

constexpr const char* kNa = "NA";

tl::unexpected<Error> no_feature(std::span<const ColumnNote> notes) {
  constexpr std::size_t kMaxNamed = 20;
  std::string what = "the table has no feature";
  for (const ColumnNote& note : notes.first(std::min(notes.size(), kMaxNamed)))
    what += cat(". ", quoted_cell(note.column), " is ", note.text);
  return fail(Code::Corruption, what, "the model needs a column beside the target");
}

bool is_plain_number(const Decision& decision) {
  if (decision.features.empty()) return false;
  return !decision.features.front().is_categorical() && !decision.features.front().date_part;
}

}  // namespace

TableProfile::TableProfile(const store::RunSpec::Data& data, const RowReader& rows, Column target)
    : data_(data),
      has_default_markers_(data.missing == store::RunSpec::Data{}.missing),
      schema_{.target = std::move(target),
              .columns = rows.columns().size(),
              .has_header = rows.has_header(),
              .has_decimal_comma = rows.conventions().decimal == ',',
              .format = rows.conventions(),
              .missing = list_of_names(data.missing)},
      cells_(schema_.missing),
      target_(schema_.target, target_type(data.task)),
      target_with_na_(target_) {
  schema_.format.encoding = CsvFormat{}.encoding;  // A further file names its own.
  const auto named_in = [&](const std::string& list) {
    const auto positions = find_columns(rows, list_of_names(list), {}).value();
    return std::set(positions.begin(), positions.end());
  };
  const auto ignored = named_in(data.ignore);
  const auto numeric = named_in(data.numeric);
  const auto categorical = named_in(data.categorical);
  const ProfileOptions options{schema_.columns, data.max_categories, data.clip_outliers};
  for (std::size_t i = 0; i < schema_.columns; ++i) {
    const std::string& name = rows.columns()[i];
    if (i == schema_.target.index) continue;
    // pandas and R write the row numbers into a column without a name.
    if (ignored.contains(i) || name.empty()) {
      unused_.push_back({name, name.empty() ? "left out: it has no name" : "left out by --ignore"});
      continue;
    }
    ColumnType type = ColumnType::Auto;
    if (numeric.contains(i)) type = ColumnType::Numeric;
    if (categorical.contains(i)) type = ColumnType::Categorical;
    features_.push_back({i, FeatureProfile({name, i}, type, options), DateEffects(schema_.columns),
                         IntegerCategories(schema_.columns)});
  }
}

void TableProfile::add(const ChainedRows& rows, const RowReader& targets, std::size_t position,
                       const Input& input, Split split) {
  ++rows_;
  Cell target = cells_.read(targets, position);
  if (target.kind == Cell::Kind::Number)
    (input.is_validation ? validation_totals_ : totals_).add(rows, target.number);
  target_.add(targets, position, target, split == Split::Train);
  const bool is_na =
      has_default_markers_ && target.kind == Cell::Kind::Missing && targets.text(position) == kNa;
  const Cell named = is_na ? Cell{Cell::Kind::Text} : target;
  target_with_na_.add(targets, position, named, split == Split::Train);
  if (target_.has_names()) target = named;
  if (!input.is_validation) sequence_.add(targets, position, target);
  if (split != Split::Train || target.kind == Cell::Kind::Missing) return;
  const bool is_number = target.kind == Cell::Kind::Number;
  for (auto& [column, profile, date_effects, integers] : features_) {
    const std::uint64_t dates = profile.times().count();
    const std::uint64_t numbers = profile.numbers().count();
    profile.add(rows, cells_);
    if (!is_number && !target_.has_names()) continue;
    if (profile.times().count() > dates)
      date_effects.add({rows.date(column).value_or(0), target.number, sequence_.last_class()});
    if (profile.numbers().count() > numbers && profile.numbers().has_only_integers())
      integers.add({rows.number(column).value_or(0), target.number, sequence_.last_class()});
  }
}

// The first column of dates in order is the table's time. Without one, an integer may be.
std::vector<Decision> TableProfile::decide_features(bool is_regression) const {
  std::vector<Decision> decisions;
  bool has_time = false;
  for (const auto& [position, profile, date_effects, integers] : features_) {
    std::vector<Column>& features = decisions.emplace_back(profile.decide()).features;
    if (features.empty() || features.front().date_part != DatePart::Time) continue;
    if (!has_time) has_time = features.front().orders_rows = are_in_order(profile.times());
    if (profile.type() == ColumnType::Auto) features = date_effects.select(features, is_regression);
    if (features.empty())
      decisions.back() =
          profile.left_out("dates without an effect on the target (--numeric keeps them)");
  }
  const TargetOrder order = sequence_.order(is_regression);
  for (std::size_t i = 0; i < features_.size(); ++i) {
    const FeatureProfile& profile = features_[i].profile;
    if (profile.type() != ColumnType::Auto || !is_plain_number(decisions[i])) continue;
    Column& feature = decisions[i].features.front();
    const CounterRole role = counter_role(feature.name, profile.numbers(), rows_, order);
    if ((role == CounterRole::Time || role == CounterRole::Stamp) && !has_time) {
      has_time = feature.orders_rows = true;
    } else if (role == CounterRole::Time || role == CounterRole::Id) {
      decisions[i] = profile.left_out("a row counter (--numeric keeps it)");
    }
  }
  add_integer_categories(decisions, is_regression);
  return decisions;
}

void TableProfile::add_integer_categories(std::span<Decision> decisions, bool is_regression) const {
  constexpr std::size_t kMaxAddedInputs = 2000;  // Each input slows down every step.
  std::size_t room = kMaxColumns;
  for (const Decision& decision : decisions) {
    for (const Column& feature : decision.features) room -= std::min(room, feature.inputs());
  }
  room = std::min(room, kMaxAddedInputs);
  for (std::size_t i = 0; i < features_.size(); ++i) {
    const auto& [position, profile, date_effects, integers] = features_[i];
    auto& [features, note] = decisions[i];
    if (profile.type() != ColumnType::Auto || !is_plain_number(decisions[i])) continue;
    // No later row repeats a value of the table's time.
    if (!profile.numbers().has_only_integers() || features.front().orders_rows) continue;
    std::vector<double> selected =
        integers.select(std::min<std::size_t>(room, data_.max_categories), is_regression);
    if (selected.empty()) continue;
    room -= selected.size();
    note.text += cat(" and ", selected.size(), " categories");
    features.push_back({.name = note.column, .index = position, .integers = std::move(selected)});
  }
}

Status TableProfile::check_markers(const Schema& schema,
                                   std::span<const Decision> decisions) const {
  if (!data_.clip_outliers) return {};
  SharedMarkerCheck check;
  if (schema.is_regression()) check.add(schema.target.name, target_.numbers());
  for (std::size_t i = 0; i < features_.size(); ++i) {
    if (is_plain_number(decisions[i]))
      check.add(decisions[i].note.column, features_[i].profile.numbers());
  }
  return check.result(has_default_markers_ ? std::vector<std::string>{} : schema.missing);
}

Result<Manifest> TableProfile::decide() const {
  Manifest manifest{.schema = schema_};
  Schema& schema = manifest.schema;
  auto target = (target_.has_names() ? target_with_na_ : target_).decide(schema);
  if (!target) return fail(target.error());
  if (has_default_markers_ && std::ranges::count(schema.labels, kNa) > 0)
    target->text += "; NA is a class (--set data.missing=NA leaves its rows out)";
  manifest.notes.push_back(*target);
  const std::vector<Decision> decisions = decide_features(schema.is_regression());
  for (const auto& [features, note] : decisions) {
    std::ranges::copy(features, std::back_inserter(schema.features));
    manifest.notes.push_back(note);
  }
  if (schema.has_decimal_comma && data_.decimal.empty()) {
    manifest.notes.push_back(
        {"all numbers", "have a decimal comma (--set data.decimal=. changes that)"});
  }
  std::ranges::copy(unused_, std::back_inserter(manifest.notes));
  if (schema.features.empty()) return no_feature(std::span(manifest.notes).subspan(1));
  if (std::cmp_greater(schema.input_shape().size(), kMaxColumns)) {
    return fail(Code::Corruption, cat("the columns need more than ", kMaxColumns, " inputs"),
                "leave some out with --ignore, or lower data.max_categories");
  }
  return check_markers(schema, decisions).map([&] { return manifest; });
}

Status TableProfile::check_totals() const {
  return totals_.result().and_then([&] { return validation_totals_.result(); });
}

}  // namespace paceline::trainers
