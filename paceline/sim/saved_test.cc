#include "tests/sim/saved.h"

#include <filesystem>
#include <fstream>
#include <iterator>

#include "tests/sim/draw.h"
#include "tests/sim/testing.h"

namespace paceline::sim {
namespace saved_test {

using ::testing::HasSubstr;

TEST(SavedRuns, KeepEveryInvariant) {
  for (const auto& entry : std::filesystem::directory_iterator(PACELINE_SCENARIOS "/saved")) {
    SCOPED_TRACE("paceline-swarm --saved " + entry.path().string() + " --verbose");
    std::ifstream file(entry.path());
    const auto saved = parse_saved_run(std::string{std::istreambuf_iterator<char>(file), {}});
    ASSERT_TRUE(saved) << to_string(saved.error());
    EXPECT_EQ(run(*saved).failure, "");
  }
}

// This test fails if the drawing code sets a field that saved.cc does not list.
TEST(SavedRuns, RepeatTheDrawnRun) {
  for (std::uint64_t seed = 1; seed <= 12; ++seed) {
    for (const SavedRun& drawn :
         {SavedRun{.ps = draw_scenario(seed)}, SavedRun{.ps = draw_hosts(seed)},
          SavedRun{.ps = draw_tables(seed)}, SavedRun{.lockstep = lockstep::draw_setup(seed)},
          SavedRun{.lockstep = lockstep::draw_hosts(seed)}}) {
      const std::string text = to_text(drawn);
      EXPECT_TRUE(run(parse_saved_run(text).value()) == run(drawn)) << text;
    }
  }
}

TEST(SavedRuns, RefuseWhatTheyDoNotKnow) {
  const auto problem = [](const char* text) {
    const auto saved = parse_saved_run(text);
    return saved ? "" : saved.error().what;
  };
  EXPECT_THAT(problem(R"({"ps": {"run": {"wrokers": 2}}})"), HasSubstr("wrokers"));
  EXPECT_THAT(problem(R"({"ps": {"faults": [{"kind": "Melt"}]}})"), HasSubstr("Melt"));
  EXPECT_THAT(problem("{}"), HasSubstr("either"));
}

}  // namespace saved_test
}  // namespace paceline::sim
