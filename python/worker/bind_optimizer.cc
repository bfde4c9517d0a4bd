// Gives Python the table of the servers' update rules. paceline/optim/traits.h explains it.

#include <algorithm>
#include <type_traits>
#include <variant>

#include <nanobind/stl/string_view.h>

#include "paceline/optim/traits.h"
#include "paceline/protocol/parameter_server_messages.h"
#include "python/worker/module.h"

namespace paceline::python {
namespace {

void set_option(OptimizerConfig& config, std::string_view name, nb::handle value) {
  const std::span<const optim::Option> options = optim::all_options();
  const auto option = std::ranges::find(options, name, &optim::Option::name);
  if (option == options.end()) throw nb::type_error("no update rule has this option");
  const auto assign = [&]<typename Value>(Value OptimizerConfig::*member) {
    config.*member = nb::cast<Value>(value);
  };
  std::visit(assign, option->member);
}

nb::typed<nb::dict, nb::str, double> defaults_of(const optim::RuleTraits& rule) {
  const OptimizerConfig unset;
  nb::dict defaults;
  for (const optim::Option& option : optim::all_options()) {
    const auto value = [&](auto member) { return nb::cast(unset.*member); };
    if (rule.has(option)) defaults[nb::cast(option.name())] = std::visit(value, option.member);
  }
  return defaults;
}

std::string refused_key(const Status& ok) {
  return ok ? "" : ok.error().where.substr(ok.error().where.find('.') + 1);
}

void bind_rules(nb::module_& module) {
  using optim::RuleTraits;
  nb::class_<RuleTraits>(module, "UpdateRule", "An optimizer that the servers can apply.")
      .def_ro("name", &RuleTraits::name)
      .def_ro("torch_class", &RuleTraits::torch_class)
      .def_ro("scalars", &RuleTraits::scalars, "For each tensor. The first one counts its steps.")
      .def_ro("updates_tables", &RuleTraits::updates_tables)
      .def_prop_ro("defaults", defaults_of, "The rule's options. A flag has a bool.");
  module.def("update_rules",
             [] { return std::vector(optim::all_traits().begin(), optim::all_traits().end()); });
}

void bind_hyperparameters(nb::module_& module) {
  using protocol::Hyperparameters;
  nb::class_<Hyperparameters>(module, "Hyperparameters",
                              "How the servers update one parameter group.")
      .def(
          "__init__",
          [](Hyperparameters* self, const std::string& name, float lr,
             const std::vector<std::uint32_t>& skipped, const nb::kwargs& options) {
            OptimizerConfig config{.name = name};
            for (const auto [key, value] : options)
              set_option(config, nb::cast<std::string_view>(key), value);
            new (self) Hyperparameters{lr, std::move(config), skipped};
          },
          "name"_a, "lr"_a = 0.0, "skipped"_a = std::vector<std::uint32_t>(), "options"_a,
          nb::sig("def __init__(self, name: str, lr: float = 0.0, skipped: Sequence[int] = [], "
                  "**options: float) -> None"))
      .def_ro("lr", &Hyperparameters::rate)
      .def(
          "state_keys",
          [](const Hyperparameters& self) { return optim::state_keys(self.optimizer); },
          "Returns PyTorch's names of the vectors that the servers keep.")
      .def(
          "out_of_range",
          [](const Hyperparameters& self) { return refused_key(optim::check(self.optimizer)); },
          "Returns an option that has an impossible value, or an empty text.")
      .def(
          "moving_all_rows",
          [](const Hyperparameters& self) {
            return refused_key(optim::check_for_table(self.optimizer));
          },
          "Returns an option that a sparse table cannot have, or an empty text.")
      .def(
          "needing_new_state",
          [](const Hyperparameters& self, const Hyperparameters& first) {
            return refused_key(optim::check_change(first.optimizer, self.optimizer));
          },
          "first"_a, "Returns an option for which `first` keeps no state, or an empty text.");
}

}  // namespace

void bind_optimizer(nb::module_& module) {
  bind_rules(module);
  bind_hyperparameters(module);
}

}  // namespace paceline::python
