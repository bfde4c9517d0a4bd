// `paceline list` prints what a configuration may name.

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/coding/registry.h"
#include "paceline/launch/console/output.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/table.h"
#include "paceline/sync/registry.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/catalog/data.h"

namespace paceline::cli {
namespace {

using monitoring::Json;
using monitoring::Table;

constexpr std::string_view kCatalogFile = "paceline/trainers/catalog/catalog.cc";
constexpr std::string_view kDataFile = "paceline/trainers/catalog/data.cc";

// Formats a number with thousands separators.
std::string grouped(std::uint64_t value) {
  std::string out = cat(value);
  for (std::size_t at = out.size(); at > 3; at -= 3) out.insert(at - 3, 1, ',');
  return out;
}

// Returns the model's tensors for the data set that it is made for.
std::vector<Tensor> tensors_of(const trainers::Model& model) {
  const trainers::DataSource& data = **trainers::find_data(model.data);
  return trainers::tensors(model.name, data.shape, data.classes).value_or(std::vector<Tensor>());
}

std::uint64_t parameters_of(const trainers::Model& model) {
  std::uint64_t trained = 0;
  for (const Tensor& tensor : tensors_of(model)) {
    if (tensor.kind == TensorKind::Trained) trained += tensor.size();
  }
  return trained;
}

bool is_there(const trainers::DataSource& source) {
  if (!source.has_files()) return true;
  return !source.default_path.empty() && trainers::check_files(source, source.default_path);
}

template <typename Entries>
int list_entries(const char* what, const Entries& list, bool json) {
  if (json) {
    launch::print_json(monitoring::list_of(list, [](const auto& each) -> Json {
      return {{"name", each.name}, {"spec", each.spec},     {"example", each.example},
              {"doc", each.doc},   {"source", each.source}, {"file", each.file}};
    }));
    return 0;
  }
  Table table({{what}, {"for example"}, {"source"}, {"file"}});
  for (const auto& each : list) table.add({each.spec, each.example, each.source, each.file});
  launch::print(table.text());
  for (const auto& each : list)
    launch::print(cat("\n", each.spec, "\n", launch::wrapped(each.doc, 2)));
  return 0;
}

int list_codes(bool json) {
  std::vector<coding::CodeEntry> codes(coding::codes().begin(), coding::codes().end());
  codes.push_back(coding::low_rank_code());
  return list_entries("code", codes, json);
}

int list_models(bool json) {
  if (json) {
    launch::print_json(
        monitoring::list_of(trainers::models(), [](const trainers::Model& model) -> Json {
          const trainers::DataSource& data = **trainers::find_data(model.data);
          return {{"name", model.name},
                  {"spec", model.name},
                  {"parameters", parameters_of(model)},
                  {"data", model.data},
                  {"image", {data.shape.channels, data.shape.height, data.shape.width}},
                  {"classes", data.classes},
                  {"batch_norm", tensors_of(model).back().kind == TensorKind::Buffer},
                  {"doc", model.doc},
                  {"source", model.source},
                  {"file", kCatalogFile}};
        }));
    return 0;
  }
  Table table({{"model"}, {"parameters", Table::Align::Right}, {"made for"}, {"source"}});
  for (const trainers::Model& model : trainers::models()) {
    table.add({model.name, grouped(parameters_of(model)), model.data, model.source});
  }
  launch::print(table.text());
  for (const trainers::Model& model : trainers::models()) {
    launch::print(cat("\n", model.name, "\n", launch::wrapped(model.doc, 2)));
  }
  launch::print(cat("\nAll in ", kCatalogFile, ". Data sets: paceline list datasets\n"));
  return 0;
}

int list_datasets(bool json) {
  if (json) {
    launch::print_json(
        monitoring::list_of(trainers::data_sources(), [](const trainers::DataSource& data) -> Json {
          return {{"name", data.name},
                  {"spec", data.name},
                  {"image", {data.shape.channels, data.shape.height, data.shape.width}},
                  {"classes", data.classes},
                  {"train_samples", data.train_samples},
                  {"test_samples", data.test_samples},
                  {"path", monitoring::or_null(data.default_path)},
                  {"installed", is_there(data)},
                  {"doc", data.doc},
                  {"source", data.source},
                  {"fix", data.fix},
                  {"file", kDataFile}};
        }));
    return 0;
  }
  Table table({{"data set"},
               {"image"},
               {"classes", Table::Align::Right},
               {"train", Table::Align::Right},
               {"test", Table::Align::Right},
               {"where"}});
  for (const trainers::DataSource& data : trainers::data_sources()) {
    std::string where = data.fix;
    if (data.has_files() && is_there(data)) where = data.default_path;
    table.add({data.name, to_string(data.shape), cat(data.classes), grouped(data.train_samples),
               grouped(data.test_samples), where});
  }
  launch::print(table.text());
  return 0;
}

}  // namespace

int cmd_list(const ListArgs& args) {
  if (args.what == "policies") return list_entries("policy", sync::policies(), args.json);
  if (args.what == "codes") return list_codes(args.json);
  if (args.what == "models") return list_models(args.json);
  if (args.what == "datasets") return list_datasets(args.json);
  return launch::report_error({Code::InvalidArgument, cat("there is no list of '", args.what, "'"),
                               "give policies, codes, models or datasets", "list"},
                              args.json);
}

}  // namespace paceline::cli
