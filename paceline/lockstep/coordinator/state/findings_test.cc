#include "paceline/lockstep/coordinator/state/findings.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::findings_test {

using FindingsTest = PartsTest;

TEST_F(FindingsTest, AFloodOfNotesHidesNoWarningOfTheCoordinator) {
  for (std::size_t i = 0; i < core::kMaxFindings; ++i)
    run.findings.take({.kind = std::to_string(i)});
  const std::size_t before = outputs.size();
  run.findings.warn_once("beware");
  run.findings.warn_once("beware");
  EXPECT_EQ(outputs.size(), before + 1);
}

}  // namespace paceline::lockstep::findings_test
