// paceline/audit/solo.h explains these methods.

#include "paceline/audit/solo.h"
#include "python/worker/module.h"
#include "python/worker/records.h"

namespace paceline::python {

void bind_audit(nb::module_& module) {
  using audit::AuditDecision;
  using audit::SoloAudit;
  nb::class_<AuditDecision>(module, "AuditDecision", "What follows from an audit.")
      .def_ro("result", &AuditDecision::audit_result)
      .def_ro("warning", &AuditDecision::warning)
      .def_ro("limit", &AuditDecision::limit)
      .def_ro("cause", &AuditDecision::cause)
      .def_ro("advice", &AuditDecision::advice)
      .def_prop_ro("findings", [](const AuditDecision& self) {
        std::vector<std::tuple<protocol::Finding::Effect, std::string, std::string>> findings;
        findings.reserve(self.findings.size());
        for (const protocol::Finding& finding : self.findings)
          findings.emplace_back(finding.effect, finding.kind, finding.text);
        return findings;
      });
  nb::class_<SoloAudit>(module, "SoloAudit", "The audits that one worker makes alone.")
      .def(
          "__init__",
          [](SoloAudit* self, std::uint64_t positions, std::uint64_t min_part, std::uint64_t grain,
             bool prefers_pairs, std::uint64_t capacity, bool may_count, bool may_overflow,
             bool must_split) {
            if (min_part == 0 || grain == 0 || positions < 2 * min_part)
              throw nb::value_error("an audit needs a batch with two parts");
            const sync::Batching batch{.samples = positions,
                                       .min_part = min_part,
                                       .grain = grain,
                                       .prefers_pairs = prefers_pairs};
            new (self) SoloAudit({batch, capacity, may_count, may_overflow, must_split});
          },
          nb::kw_only(), "positions"_a, "min_part"_a, "grain"_a, "prefers_pairs"_a, "capacity"_a,
          "may_count"_a, "may_overflow"_a, "must_split"_a)
      .def("begin", &SoloAudit::begin, "step"_a, "known"_a)
      .def("use_whole_batches", &SoloAudit::use_whole_batches)
      .def("take", &SoloAudit::take, "sketch"_a)
      .def("advance", &SoloAudit::advance)
      .def_prop_ro("decision", [](const SoloAudit& self) { return self.decision(); });
}

}  // namespace paceline::python
