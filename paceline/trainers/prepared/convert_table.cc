// A table is read twice. The first pass profiles its columns, and gives the schema. The second pass
// encodes the rows. A run with --init-from has a schema, and needs only the second pass.
// A time series needs two more: one finds its latest rows, and one profiles the others.

#include <algorithm>
#include <set>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/trainers/prepared/chained_rows.h"
#include "paceline/trainers/prepared/conversion.h"
#include "paceline/trainers/prepared/table_profile.h"

namespace paceline::trainers {
namespace {

// The open files of one input.
struct LabeledRows {
  std::unique_ptr<ChainedRows> rows;
  std::unique_ptr<RowReader> separate_targets = {};  // Null if the target is a column of `rows`.
  std::size_t target = 0;                            // Position in target_rows().

  const RowReader& target_rows() const { return separate_targets ? *separate_targets : *rows; }

  Result<bool> next() {
    const auto has_row = rows->next();
    if (!has_row || !separate_targets) return has_row;
    const auto has_target = separate_targets->next();
    if (!has_target || *has_target == *has_row) return has_target;
    return fail(Code::Corruption, *has_row ? "this row has no target" : "this target has no row",
                "give both files the same number of rows",
                *has_row ? rows->place() : separate_targets->place());
  }
};

// Calls `visit` with the part of each row.
Status for_each_row(const Conversion& conversion, Input input, LabeledRows& table,
                    std::string_view verb, const std::function<Status(Split)>& visit) {
  constexpr std::uint64_t kRowsPerReport = 256;
  const std::string activity =
      cat(verb, " ",
          input.paths.size() > 1 ? counted(input.paths.size(), "file")
                                 : std::filesystem::path(input.path()).filename().string());
  for (std::uint64_t row = 0;; ++row) {
    if (row % kRowsPerReport == 0) conversion.on_progress(activity, table.rows->progress());
    const auto has_row = table.next();
    if (!has_row) return fail(has_row.error());
    if (!*has_row && row > 0) return {};
    if (!*has_row) return fail(Code::Corruption, "the table has no rows", "add some", input.path());
    const Split split =
        input.time_split ? input.time_split->split_of(*table.rows, row) : input.splitter.next();
    if (auto ok = visit(split); !ok) return ok;
  }
}

// ---- opening ----

// Returns all columns that the options name.
std::vector<std::string> named_columns(const store::RunSpec::Data& data) {
  std::vector<std::string> names =
      list_of_names(cat(data.ignore, ",", data.numeric, ",", data.categorical));
  if (!data.target.empty() && !data.has_target_file()) names.insert(names.begin(), data.target);
  return names;
}

Result<LabeledRows> open_labeled(const Input& input, const CsvFormat& format,
                                 const CsvHints& hints) {
  auto rows = ChainedRows::open(input.paths, format, hints);
  if (!rows) return fail(rows.error());
  if (!input.target.ends_with(".npy")) return LabeledRows{std::move(*rows)};
  auto targets = open_targets(input.target);
  if (!targets) return fail(targets.error());
  return LabeledRows{std::move(*rows), std::move(*targets)};
}

// Opens the training file while it has no schema yet.
Result<LabeledRows> open_first(const store::RunSpec::Data& data, const Input& input,
                               const CsvFormat& format) {
  const std::vector<std::string> named = named_columns(data);
  auto table = open_labeled(input, format, {.names = named});
  if (!table) return table;
  if (data.target.empty()) {
    const RowReader& rows = *table->rows;
    return invalid("the table needs a target to predict",
                   cat("add --target COLUMN or --target FILE.npy. The last column is ",
                       rows.has_header() ? quoted_cell(rows.columns().back()) : "-1"),
                   input.path());
  }
  const auto positions = find_columns(*table->rows, named, input.path());
  if (!positions) return fail(positions.error());
  std::set<std::size_t> seen;
  for (const std::size_t position : *positions) {
    if (seen.insert(position).second) continue;
    return invalid(cat("the options name the column ",
                       quoted_cell(table->rows->columns()[position]), " twice"),
                   "name it in only one of --target, --ignore, --numeric and --categorical",
                   input.path());
  }
  if (!table->separate_targets) table->target = positions->front();
  return table;
}

Result<LabeledRows> open_with_schema(const Input& input, const Schema& schema,
                                     const CsvFormat& format) {
  auto table = open_labeled(input, format, csv_hints(schema));
  if (!table || table->separate_targets) return table;
  const RowReader& rows = *table->rows;
  const bool is_alike = rows.has_header() == schema.has_header;
  if (!is_alike && rows.columns().size() == schema.columns &&
      schema.target.index < schema.columns) {
    table->target = schema.target.index;
    return table;
  }
  const std::string name = input.target.empty() ? schema.target.name : input.target;
  const auto position = find_columns(rows, {&name, 1}, input.path());
  if (!position) return fail(position.error());
  table->target = position->front();
  if (rows.has_header() || rows.columns().size() == schema.columns) return table;
  return fail(Code::Corruption,
              cat("expected the ", schema.columns, " columns of the training file, got ",
                  rows.columns().size()),
              "give the same columns in the same order", input.path());
}

// A later pass must read the training file as the first one did.
CsvFormat format_of_pass(const Conversion& conversion, const Input& input, CsvFormat format,
                         const Schema& schema) {
  if (!conversion.schema && !input.is_validation) format.has_header = schema.has_header;
  return format;
}

// ---- the first pass ----

// A target from another file counts as one column after the last.
Column target_column(const LabeledRows& table) {
  const std::vector<std::string>& names = table.rows->columns();
  return table.separate_targets ? Column{"target", names.size()}
                                : Column{names[table.target], table.target};
}

struct FirstPass {
  Manifest manifest;           // It has the schema and its notes.
  std::uint64_t held_out = 0;  // Number of random validation rows.
};

Result<FirstPass> profile_table(const Conversion& conversion, std::span<const Input> inputs,
                                const CsvFormat& format) {
  auto table = open_first(conversion.data, inputs.front(), format);
  if (!table) return fail(table.error());
  TableProfile profile(conversion.data, *table->rows, target_column(*table));
  std::uint64_t held_out = 0;
  for (const Input& input : inputs) {
    if (input.is_validation) table = open_with_schema(input, profile.schema(), format);
    if (!table) return fail(table.error());
    const Status read = for_each_row(conversion, input, *table, "scanning", [&](Split split) {
      profile.add(*table->rows, table->target_rows(), table->target, input, split);
      if (split == Split::Test) ++held_out;
      return Status{};
    });
    if (!read) return fail(read.error());
  }
  const auto manifest = profile.decide();
  if (!manifest) return fail_at(manifest.error(), inputs.front().path());
  if (auto ok = manifest->schema.is_regression() ? profile.check_totals() : Status{}; !ok)
    return fail(ok.error());
  return FirstPass{*manifest, held_out};
}

// With an earlier model's schema, only a limit for the validation set needs a first pass.
Result<FirstPass> count_rows(const Conversion& conversion, const Input& input,
                             const CsvFormat& format) {
  FirstPass pass{{.schema = *conversion.schema}};
  if (!conversion.partitioning.max_validation) return pass;
  auto table = open_with_schema(input, *conversion.schema, format);
  if (!table) return fail(table.error());
  const Status read = for_each_row(conversion, input, *table, "scanning", [&](Split split) {
    if (split == Split::Test) ++pass.held_out;
    return Status{};
  });
  return read.map([&] { return pass; });
}

// ---- a time series ----

// `time` is the index of the feature that orders the rows.
Result<TimeSplit> find_time_split(const Conversion& conversion, const Input& input,
                                  const CsvFormat& format, const Schema& schema, std::size_t time) {
  auto table = open_with_schema(input, schema, format);
  if (!table) return fail(table.error());
  const auto features = RowEncoder::bind(schema, *table->rows, input.path());
  if (!features) return fail(features.error());
  TimeSplit split(features->position_of(time), schema.features[time].date_part.has_value(),
                  conversion.partitioning.shuffled ? 1 : input.paths.size());
  TargetEncoder targets(schema, TargetEncoder::Outliers::Keep);
  std::uint64_t row = 0;
  const Status read = for_each_row(conversion, input, *table, "scanning", [&](Split) {
    return targets.encode(table->target_rows(), table->target).map([&](std::optional<float> label) {
      if (label) split.add(*table->rows, row);
      ++row;
    });
  });
  if (!read) return fail(read.error());
  split.finish(conversion.data.validation, conversion.partitioning.max_validation);
  return split;
}

// Gives the input its split, and returns the first pass by that split.
Result<FirstPass> split_by_time(const Conversion& conversion, Input& input, const CsvFormat& format,
                                FirstPass random) {
  std::vector<Column>& features = random.manifest.schema.features;
  const auto time = std::ranges::find_if(features, &Column::orders_rows);
  if (time == features.end() || conversion.data.validation == 0) return random;
  auto split = find_time_split(
      conversion, input, format_of_pass(conversion, input, format, random.manifest.schema),
      random.manifest.schema, static_cast<std::size_t>(time - features.begin()));
  if (!split) return fail(split.error());
  input.time_split = std::move(*split);
  if (conversion.schema) return FirstPass{std::move(random.manifest)};

  auto earlier = profile_table(conversion, {&input, 1}, format);
  const auto is_same_time = [&](const Column& c) {
    return c.orders_rows && c.index == time->index;
  };
  if (earlier && std::ranges::any_of(earlier->manifest.schema.features, is_same_time))
    return FirstPass{std::move(earlier->manifest)};
  // The earlier rows alone are no series, for example because they have only one date.
  time->orders_rows = false;
  input.time_split.reset();
  return random;
}

// ---- the second pass ----

void merge_notes(std::vector<ColumnNote>& notes, std::span<const ColumnNote> more,
                 std::string_view prefix) {
  std::unordered_map<std::string, std::size_t> position_of;
  for (std::size_t i = 0; i < notes.size(); ++i) position_of.emplace(notes[i].column, i);
  for (const ColumnNote& note : more) {
    const auto [entry, is_new] = position_of.emplace(note.column, notes.size());
    if (is_new) notes.push_back({note.column});
    ColumnNote& merged = notes[entry->second];
    merged.text += cat(is_new ? "" : "; ", prefix, note.text);
    merged.is_warning = merged.is_warning || note.is_warning;
  }
}

Status encode_rows(const Conversion& conversion, const Input& input, const CsvFormat& format,
                   Manifest& manifest, PartWriters& writers) {
  const Schema& schema = manifest.schema;
  auto table = open_with_schema(input, schema, format);
  if (!table) return fail(table.error());
  auto features = RowEncoder::bind(schema, *table->rows, input.path());
  if (!features) return fail(features.error());
  if (!table->separate_targets && features->uses(table->target)) {
    return invalid("the target is one of the model's features",
                   cat("the model predicts ", quoted_cell(schema.target.name)), "--target");
  }
  TargetEncoder targets(schema, outliers_of(conversion, input));
  std::vector<float> codes(schema.features.size());
  const Status read =
      for_each_row(conversion, input, *table, "encoding", [&](Split split) -> Status {
        const auto target = targets.encode(table->target_rows(), table->target);
        if (!target) return fail(target.error());
        if (!*target) return {};
        if (auto ok = features->encode(*table->rows, codes); !ok) return ok;
        return writers.add(split, table->rows->file(), codes, **target);
      });
  const std::string_view prefix = input.is_validation ? "in the validation data, " : "";
  merge_notes(manifest.notes, targets.notes(), prefix);
  merge_notes(manifest.notes, features->notes(), prefix);
  return read;
}

}  // namespace

Result<Manifest> convert_table(const Conversion& conversion) {
  auto inputs = inputs_of(conversion);
  if (!inputs) return fail(inputs.error());
  const auto format = format_of_options(conversion.data);
  if (!format) return fail(format.error());
  auto first = conversion.schema ? count_rows(conversion, inputs->front(), *format)
                                 : profile_table(conversion, *inputs, *format);
  if (first && inputs->size() == 1)
    first = split_by_time(conversion, inputs->front(), *format, std::move(*first));
  if (!first) return fail(first.error());
  Manifest& manifest = first->manifest;
  PartWriters writers(conversion, manifest.schema, first->held_out);
  for (const Input& input : *inputs) {
    const CsvFormat own = format_of_pass(conversion, input, *format, manifest.schema);
    if (auto ok = encode_rows(conversion, input, own, manifest, writers); !ok)
      return fail(ok.error());
  }
  return writers.finish(std::move(manifest));
}

}  // namespace paceline::trainers
