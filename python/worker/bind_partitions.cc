// What paceline.partitioned() needs: the run's training set, and its stream of samples.

#include "paceline/core/sample_order.h"
#include "paceline/protocol/validate.h"
#include "paceline/runtime/worker/data_set_client.h"
#include "python/worker/module.h"

namespace paceline::python {
namespace {

using runtime::DataSetClient;
using Names = std::vector<std::string>;
using Sizes = std::vector<std::uint64_t>;
using TotalFields = std::vector<std::tuple<nb::str, nb::str, std::vector<double>>>;

void require_valid(std::string_view problem) {
  if (problem.empty()) return;
  raise({.code = Code::InvalidArgument, .what = "the data has " + std::string(problem)});
}

protocol::Totals totals_of(const TotalFields& fields) {
  protocol::Totals totals;
  for (const auto& [name, form, values] : fields) {
    totals.push_back({name.c_str(), form.c_str(), values});
    require_valid(protocol::validate(totals.back()));
  }
  return totals;
}

TotalFields fields_of(const protocol::Totals& totals) {
  TotalFields fields;
  for (const auto& [name, form, values] : totals)
    fields.emplace_back(decoded(name), decoded(form), values);
  return fields;
}

void bind_client(nb::module_& module) {
  nb::class_<DataSetClient>(module, "DataSetClient",
                            "See paceline/runtime/worker/data_set_client.h.")
      .def_static(
          "start",
          [](int from_agent, std::uint32_t rank, const nb::bytes& machine, const Names& names,
             const Sizes& sizes, bool is_named, const std::vector<TotalFields>& totals) {
            protocol::OwnPartitions own{
                string_of(machine), {.sizes = sizes, .names = names}, is_named};
            for (const TotalFields& fields : totals) own.totals.push_back(totals_of(fields));
            require_valid(protocol::validate(own.partitions));
            require_valid(protocol::validate(own));
            return *without_gil([&] { return DataSetClient::start(from_agent, {rank}, own); });
          },
          "from_agent"_a, "rank"_a, "machine"_a, "names"_a, "sizes"_a, "is_named"_a, "totals"_a)
      .def(
          "await_end",
          [](DataSetClient& self) { return self.await_end(std::chrono::milliseconds(100)); },
          kNoGil, "Waits up to 100 ms, and returns None if the query goes on.")
      .def(
          "answer",
          [](const DataSetClient& self)
              -> std::optional<std::tuple<std::vector<nb::str>, Sizes, TotalFields>> {
            if (!self.query().answer()) return std::nullopt;
            const auto [set, totals] = value_of(*self.query().answer());
            std::vector<nb::str> names;
            for (const std::string& name : set.names) names.push_back(decoded(name));
            return std::tuple(names, set.sizes, fields_of(totals));
          },
          "Returns the names, the sizes and the totals of all partitions, or None if the run has "
          "ended. Call it after `await_end` has returned a reason.");
}

}  // namespace

void bind_partitions(nb::module_& module) {
  bind_client(module);
  nb::class_<core::PartitionedOrder>(module, "PartitionedStream",
                                     "See PartitionedOrder in paceline/core/sample_order.h.")
      .def(
          "__init__",
          [](core::PartitionedOrder* self, std::uint64_t seed, const Sizes& sizes) {
            require_valid(sizes.empty() ? "no partition"
                                        : protocol::validate(protocol::DataPartitions{sizes}));
            new (self) core::PartitionedOrder(seed, sizes);
          },
          "seed"_a, "sizes"_a)
      .def(
          "samples",
          [](const core::PartitionedOrder& self, std::uint64_t begin, std::uint64_t end) {
            Sizes samples;
            for (std::uint64_t at = begin; at < end; ++at) samples.push_back(self.sample_at(at));
            return samples;
          },
          "begin"_a, "end"_a, "Returns the indices of the samples at these positions.");
}

}  // namespace paceline::python
