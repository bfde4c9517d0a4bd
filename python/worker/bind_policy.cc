// paceline/python_bridge/exchange.h and policy_worker.h explain these methods.

#include "paceline/python_bridge/policy_worker.h"
#include "paceline/sync/registry.h"
#include "python/worker/module.h"
#include "python/worker/tensor_list.h"

namespace paceline::python {
namespace {

using protocol::Finding;
using protocol::Hyperparameters;
using python_bridge::PolicyWorker;
using Answer = python_bridge::Exchange::Answer;
using Batch = std::pair<std::uint64_t, std::uint64_t>;  // Its first position, and their count.
using PolicyClass = nb::class_<PolicyWorker>;

// The script asks for a batch, and pushes its gradient.
void bind_batches(PolicyClass& type) {
  type.def(
          "next",
          [](PolicyWorker& self, std::uint64_t until) {
            const auto [answer, batch] = self.next(until);
            return std::pair(answer, Batch(batch.begin, batch.count));
          },
          "until"_a, kNoGil, "Also returns the first position and the size of the newest batch.")
      .def(
          "partitions", [](PolicyWorker& self) { return self.exchange().partitions(); }, kNoGil,
          "Returns the partitions whose samples the worker trains in that batch. An empty list "
          "stands for all.")
      .def(
          "upcoming",
          [](PolicyWorker& self, std::size_t max_batches) {
            std::vector<Batch> batches;
            for (const auto& [begin, count] : self.exchange().upcoming(max_batches))
              batches.emplace_back(begin, count);
            return batches;
          },
          "max_batches"_a, kNoGil)
      .def(
          "shards",
          [](PolicyWorker& self) {
            std::vector<FloatTensor> shards;
            for (const std::span<float> shard : self.exchange().views()) {
              if (!shard.empty()) shards.push_back(tensor_over(shard));
            }
            return shards;
          },
          nb::rv_policy::reference, nb::sig("def shards(self) -> list[torch.Tensor]"),
          "Returns views of the flat parameters after `READ`. They are valid until `done`.")
      .def(
          "store",
          [](PolicyWorker& self, const TensorList& tensors) {
            if (!processing::fits(tensors.views(), self.exchange().views()))
              throw nb::value_error("a tensor exceeds the vector");
            return checksums_in(self.exchange().store(tensors.views()));
          },
          "tensors"_a, kNoGil, "Works like `TensorList.scatter`, on the parameters of a `WRITE`.")
      .def(
          "done", [](PolicyWorker& self) { self.exchange().done(); }, kNoGil)
      .def(
          "read",
          [](PolicyWorker& self, std::uint64_t offset, const Floats& out) {
            return self.exchange().read(offset, floats_in(out));
          },
          "offset"_a, "out"_a, kNoGil)
      .def(
          "write",
          [](PolicyWorker& self, const TensorList& gradients, float factor, float unscaling) {
            return checksums_in(self.exchange().write(gradients.views(), factor, unscaling));
          },
          "gradients"_a, "factor"_a, "unscaling"_a = 1.0, kNoGil,
          "Works like `TensorList.gather`, on the open step's push. Returns "
          "`checksums(unscaling)`.")
      .def(
          "announce",
          [](PolicyWorker& self, std::uint64_t offset) { self.exchange().announce(offset); },
          "offset"_a, kNoGil)
      .def(
          "end_step",
          [](PolicyWorker& self, const std::vector<Hyperparameters>& groups, double weight,
             float max_norm, float max_value, double seconds, std::optional<double> loss) {
            self.exchange().end_step(groups, {weight, max_norm, max_value, loss},
                                     from_seconds(seconds));
          },
          "groups"_a, "weight"_a, "max_norm"_a, "max_value"_a, "seconds"_a,
          "loss"_a.none() = nb::none(), kNoGil,
          "An empty list of groups says that the step has failed.")
      .def(
          "loss", [](PolicyWorker& self) { return self.exchange().loss(); }, kNoGil,
          "Returns the mean loss of the last update's pushes, if they all have one.");
}

// The script copies the rows of its tables, and pushes their gradients.
void bind_tables(PolicyClass& type) {
  using RowNumbers = HostArray<std::int64_t>;
  type.def(
          "changed_rows",
          [](PolicyWorker& self, std::size_t table) -> std::optional<nb::bytearray> {
            const auto rows = self.exchange().changed_rows(table);
            if (!rows) return std::nullopt;
            return nb::bytearray(rows->data(), std::span(*rows).size_bytes());
          },
          "table"_a, "Returns the row numbers as int32, or None for all rows.")
      .def(
          "read_rows",
          [](PolicyWorker& self, std::size_t table, const RowNumbers& rows, const Floats& out) {
            return *without_gil([&] {
              return self.exchange().read_rows(table, {rows.data(), rows.size()}, floats_in(out));
            });
          },
          "table"_a, "rows"_a, "out"_a)
      .def(
          "add_rows",
          [](PolicyWorker& self, std::size_t table, const RowNumbers& rows, const Floats& values) {
            (void)without_gil([&] {
              return self.exchange().add_rows(table, {rows.data(), rows.size()}, floats_in(values));
            });
          },
          "table"_a, "rows"_a, "values"_a);
}

// The script tells the run about itself, and they exchange their states.
void bind_reports(PolicyClass& type) {
  type.def(
          "report_timing",
          [](PolicyWorker& self, double side_seconds, double run_seconds) {
            self.tell({protocol::ScriptTiming{side_seconds, run_seconds}});
          },
          "side_seconds"_a, "run_seconds"_a, kNoGil)
      .def(
          "report_difference",
          [](PolicyWorker& self, const std::string& kind, const std::string& text) {
            self.exchange().report({Finding::Effect::Difference, kind, text});
          },
          "kind"_a, "text"_a, kNoGil, "The finding is sent with the next push.")
      .def(
          "report_unchecked",
          [](PolicyWorker& self, const std::string& kind, const std::string& text) {
            self.tell({Finding{Finding::Effect::Unchecked, kind, text}});
          },
          "kind"_a, "text"_a, kNoGil, "The finding is sent at once.")
      .def(
          "state_facts",
          [](PolicyWorker& self, const std::string& description) {
            (void)without_gil([&] { return self.state_facts(description); });
          },
          "description"_a, "Sends the `profile` of this JSON object as protocol::StepFacts.")
      .def(
          "report_audits",
          [](PolicyWorker& self, protocol::AuditResult result, std::uint64_t passed,
             double tolerance, Batch absence, const std::string& refusal) {
            const protocol::Range batches{absence.first, absence.second};
            self.tell({protocol::Audited{result, passed, tolerance, batches, refusal}});
          },
          "result"_a, "passed"_a, "tolerance"_a, "absence"_a, "refusal"_a, kNoGil,
          "Sends protocol::Audited.")
      .def(
          "audit_result", [](PolicyWorker& self) { return self.exchange().audit_result(); }, kNoGil)
      .def(
          "share_rates",
          [](PolicyWorker& self, std::uint64_t step, const std::vector<double>& rates) {
            self.tell({protocol::LearningRates{step, rates}});
          },
          "step"_a, "rates"_a, kNoGil)
      .def(
          "await_rates",
          [](PolicyWorker& self, std::uint64_t step) {
            protocol::LearningRates heard;
            const Answer answer = self.exchange().await_rates(step, heard);
            return std::tuple(answer, heard.step, heard.rates);
          },
          "step"_a, kWaits, "Also returns the step of the main script's last rates, and the rates.")
      .def(
          "share_result",
          [](PolicyWorker& self, std::uint64_t step, std::optional<std::uint64_t> best_step,
             bool is_final) {
            self.tell({protocol::TrainingResult{step, best_step, is_final}});
          },
          "step"_a, "best_step"_a.none(), "is_final"_a, kNoGil)
      .def(
          "main_result",
          [](PolicyWorker& self)
              -> std::optional<std::tuple<std::uint64_t, std::optional<std::uint64_t>, bool>> {
            const auto result = self.exchange().main_result();
            if (!result) return std::nullopt;
            return std::tuple(result->step, result->best_step, result->is_final);
          },
          kNoGil, "Returns the arguments of the main script's last `share_result`.")
      .def(
          "start", [](PolicyWorker& self) { return decoded(self.exchange().start()); },
          "Returns the `start` in the description of the run's first script, once `next` has given "
          "a batch.")
      .def(
          "give_state",
          [](PolicyWorker& self, const StateBuffer* state) {
            self.tell({protocol::ScriptState{}, payload_in(state)});
          },
          "state"_a.none(), kNoGil, "With None, the run keeps its older state.")
      .def(
          "first_state",
          [](PolicyWorker& self) { return buffer_of(self.exchange().take_first_state()); }, kNoGil,
          "Returns the state that the script must load before its first batch, if any.")
      .def(
          "await_first_state",
          [](PolicyWorker& self) { return self.exchange().await_first_state(); }, kWaits,
          "Returns `RETURN` once `first_state` has the run's answer.")
      .def(
          "share_variables",
          [](PolicyWorker& self, const StateBuffer& variables) {
            self.tell({protocol::Decisions{}, variables.payload});
          },
          "variables"_a, kNoGil)
      .def(
          "take_variables",
          [](PolicyWorker& self) { return buffer_of(self.exchange().take_variables()); }, kNoGil,
          "Returns what the main script has last given to `share_variables`, if that is new.")
      .def(
          "fetch_optimizer", [](PolicyWorker& self) { self.tell({protocol::FetchOptimizer{}}); },
          kNoGil)
      .def(
          "await_optimizer",
          [](PolicyWorker& self, const Floats& vectors, const Floats& scalars) {
            return self.await_optimizer(floats_in(vectors), floats_in(scalars));
          },
          "vectors"_a, "scalars"_a, kNoGil)
      .def(
          "await_parameters",
          [](PolicyWorker& self, const Floats& out) {
            return self.await_parameters(floats_in(out));
          },
          "out"_a, kNoGil, "The answer to `fetch_optimizer` has the parameters too.");
}

struct PolicyTraits {
  bool applies_whole_supersteps;
  bool drops_late_pushes;
  bool leaves_out_stragglers;
};

PolicyTraits traits_of(const std::string& spec) {
  const auto policy = *without_gil([&] { return sync::make_policy(spec); });
  const bool is_whole = policy->applies_whole_supersteps();
  return {is_whole, policy->drops_late_pushes(), !policy->is_asynchronous() && !is_whole};
}

void bind_traits(nb::module_& module) {
  nb::class_<PolicyTraits>(module, "PolicyTraits", "What a policy may do to a script's steps.")
      .def_ro("applies_whole_supersteps", &PolicyTraits::applies_whole_supersteps)
      .def_ro("drops_late_pushes", &PolicyTraits::drops_late_pushes)
      .def_ro("leaves_out_stragglers", &PolicyTraits::leaves_out_stragglers,
              "Whether a synchronous step may end without its slowest workers.");
  module.def("traits_of", &traits_of, "policy"_a);
}

}  // namespace

void bind_policy(nb::module_& module) {
  nb::enum_<Answer>(module, "Answer")
      .value("WAIT", Answer::Wait)
      .value("TRAIN", Answer::Train)
      .value("RETURN", Answer::Return)
      .value("READ", Answer::Read)
      .value("WRITE", Answer::Write)
      .value("OVER", Answer::Over)
      .value("HOLD", Answer::Hold)
      .value("STATE", Answer::State);
  bind_traits(module);
  PolicyClass type(module, "PolicyWorker",
                   "A worker of the parameter server. A method that may answer `WAIT` blocks for "
                   "up to 100 ms first.");
  type.def_static(
          "join",
          [](const std::string& description, const std::vector<Hyperparameters>& groups,
             const Floats& vectors) {
            return *without_gil(
                [&] { return PolicyWorker::join(description, groups, floats_in(vectors)); });
          },
          "description"_a, "groups"_a, "vectors"_a)
      .def("drain", &PolicyWorker::drain, kNoGil)
      .def("finish", &PolicyWorker::finish, "has_failed"_a, kNoGil)
      .def(
          "ending", [](PolicyWorker& self) { return self.exchange().ending(); }, kNoGil)
      .def("leave", &PolicyWorker::leave, kNoGil);
  bind_batches(type);
  bind_tables(type);
  bind_reports(type);
}

}  // namespace paceline::python
