#include <gtest/gtest.h>

#include "tests/fixtures/base/corpus_testing.h"
#include "tests/fuzz/runtime/requests_fuzz_target.h"

namespace paceline::runtime {
namespace requests_test {

TEST(Requests, SurviveTheFuzzersCorpus) {
  paceline::fuzzing::replay_and_mutate(PACELINE_CORPUS "/requests_fuzz", 1000,
                                       fuzzing::fuzz_requests);
}

}  // namespace requests_test
}  // namespace paceline::runtime
