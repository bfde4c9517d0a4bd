#pragma once

#include <string_view>

#include "paceline/protocol/messages.h"
#include "python/worker/module.h"

// The package keeps these structs as named tuples and dataclasses, which it compares, copies and
// pickles. A caster converts them field by field, by the fields' names.
namespace paceline::python {

// An invitation to a process group, with the address of its store once that has arrived.
struct GroupInvitation {
  protocol::Invitation group;
  protocol::GroupStore store;
  bool may_spread = false;
};

// A specialization names the Python class, and visits each field. Its structured binding stops the
// build when the struct gets another field.
template <typename Struct>
struct Record {};

#define PACELINE_RECORD(Struct, python_class)                            \
  template <>                                                            \
  struct Record<Struct> {                                                \
    static constexpr auto kClass = nb::detail::const_name(python_class); \
  };                                                                     \
  void visit_fields(Struct& record, const auto& field)

PACELINE_RECORD(protocol::PartRule, "paceline._base.backend.PartRule") {
  auto& [multiple, audit_result, exchanges_each_batch, min_part] = record;
  field("multiple", multiple);
  field("audit_result", audit_result);
  field("exchanges_each_batch", exchanges_each_batch);
  field("min_part", min_part);
}

PACELINE_RECORD(protocol::StepFlags, "paceline._base.backend.StepFlags") {
  auto& [skips, vetoes_repeat, needs_resend, certainty, seeds, priority, value] = record;
  auto& [backward, update, earlier] = skips;
  field("skips_backward", backward);
  field("skips_update", update);
  field("earlier_skips", earlier);
  field("vetoes_repeat", vetoes_repeat);
  field("needs_resend", needs_resend);
  field("certainty", certainty);
  field("seeds", seeds);
  field("schedule_priority", priority);
  field("schedule_value", value);
}

PACELINE_RECORD(protocol::ReducedFlags, "paceline._base.backend.ReducedFlags") {
  auto& [result, skips_differ] = record;
  field("result", result);
  field("skips_differ", skips_differ);
}

PACELINE_RECORD(protocol::Audit::Task, "paceline._base.backend.AuditTask") {
  auto& [index, range, swaps, dither] = record;
  std::uint64_t end = range.begin + range.count;
  field("number", index);
  field("begin", range.begin);
  field("end", end);
  field("swaps", swaps);
  field("dither", dither);
  range.count = end - range.begin;
}

PACELINE_RECORD(protocol::Audit, "paceline._base.backend.Audit") {
  auto& [number, tasks] = record;
  field("number", number);
  field("tasks", tasks);
}

PACELINE_RECORD(protocol::Sketch::Entry, "paceline._base.backend.SketchEntry") {
  auto& [weight, gradient, buffers] = record;
  field("weight", weight);
  field("gradient", gradient);
  field("buffers", buffers);
}

PACELINE_RECORD(protocol::Sketch, "paceline._base.backend.Sketch") {
  auto& [audit, task, entries, tolerance, draws, nanoseconds, roundoff, shapes] = record;
  field("audit", audit);
  field("task", task);
  field("entries", entries);
  field("tolerance", tolerance);
  field("draws", draws);
  field("nanoseconds", nanoseconds);
  field("roundoff", roundoff);
  field("shapes", shapes);
}

PACELINE_RECORD(GroupInvitation, "paceline._engines.group.Invitation") {
  auto& [id, rank, size, backend, is_local] = record.group;
  field("id", id);
  field("rank", rank);
  field("size", size);
  field("backend", backend);
  field("is_local", is_local);
  field("hosts", record.store.hosts);
  field("port", record.store.port);
  field("may_spread", record.may_spread);
}

#undef PACELINE_RECORD

inline nb::object to_field(const std::string& text) { return decoded(text); }
inline nb::object to_field(const std::vector<std::string>& texts) {
  nb::list list;
  for (const std::string& text : texts) list.append(decoded(text));
  return list;
}
nb::object to_field(const auto& value) { return nb::cast(value); }

// Imports a class by its full name.
inline nb::object import_class(std::string_view name) {
  const std::size_t dot = name.rfind('.');
  const nb::str module_name(name.data(), dot);
  // Each step comes here, and a look into sys.modules is faster than an import.
  nb::object module = nb::steal(PyImport_GetModule(module_name.ptr()));
  if (!module.is_valid()) module = nb::module_::import_(module_name);
  return module.attr(&name[dot + 1]);
}

}  // namespace paceline::python

namespace nanobind::detail {

template <typename Struct>
struct type_caster<Struct, enable_if_t<sizeof(paceline::python::Record<Struct>::kClass) != 0>> {
  NB_TYPE_CASTER(Struct, paceline::python::Record<Struct>::kClass)

  bool from_python(handle source, std::uint32_t, cleanup_list*) noexcept {
    bool fits = true;
    paceline::python::visit_fields(value, [&](const char* name, auto& field) {
      fits = fits && try_cast(getattr(source, name, none()), field);
    });
    return fits;
  }

  static handle from_cpp(Struct record, rv_policy, cleanup_list*) noexcept {
    try {
      dict fields;
      paceline::python::visit_fields(record, [&](const char* name, const auto& field) {
        fields[name] = paceline::python::to_field(field);
      });
      return paceline::python::import_class(Name.text)(**fields).release();
    } catch (python_error& error) {
      error.restore();
    } catch (const std::exception& error) {
      PyErr_SetString(PyExc_TypeError, error.what());
    }
    return {};
  }
};

}  // namespace nanobind::detail
