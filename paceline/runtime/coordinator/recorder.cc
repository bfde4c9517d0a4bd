#include "paceline/runtime/coordinator/recorder.h"

#include <vector>

#include "paceline/base/text.h"

namespace paceline::runtime {
namespace {

constexpr std::uint64_t kMaxDecisions = 256U << 20U;  // Bytes, for about a million pushes.
constexpr std::uint64_t kMaxMetrics = 32U << 20U;

}  // namespace

// `sim --cluster` needs the first decisions, so that file keeps its beginning. The metrics are a
// curve, so they are thinned out.
Recorder::Recorder(const std::string& decisions, const std::string& metrics, bool goes_on)
    : decisions_(decisions, kMaxDecisions, store::LineFile::Full::KeepFirst),
      metrics_(metrics, kMaxMetrics, store::LineFile::Full::ThinOut, goes_on) {}

void Recorder::add(const core::Record& record) {
  (record.file == core::Record::File::Decisions ? decisions_ : metrics_).append(record.line);
}

std::string Recorder::flush() {
  std::vector<std::string> given_up;
  std::string why;
  const auto flush_one = [&](store::LineFile& file, const char* name) {
    file.flush();
    if (file.problem().empty() || !given_up_.insert(name).second) return;
    given_up.emplace_back(name);
    why = file.problem();
  };
  flush_one(decisions_, "decisions.jsonl");
  flush_one(metrics_, "metrics.jsonl");
  if (given_up.empty()) return {};
  return cat("cannot write ", paceline::join(given_up), " any more: ", why,
             "; the run goes on without");
}

std::map<std::string, std::uint64_t> Recorder::left_out() const {
  return {{"decisions.jsonl", decisions_.left_out()}, {"metrics.jsonl", metrics_.left_out()}};
}

}  // namespace paceline::runtime
