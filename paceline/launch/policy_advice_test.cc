#include "paceline/launch/policy_advice.h"

#include <gtest/gtest.h>

#include "paceline/base/text.h"

namespace paceline::launch::policy_advice_test {

TEST(PolicyWords, DropsOnlyTheOptionsOfLockstepAndQuotesTheRest) {
  RunArgs args;
  args.script = {"train", "--merge", "--resume", "a b"};
  std::vector<std::string> words;
  for (const std::string_view word :
       split("--merge -np 2 --code lowrank --on box --exchange=tls --set sync.take_over=false "
             "--set run.seed=3 --set=code.scheme=lowrank --resume auto --job one --exact -m",
             ' '))
    words.emplace_back(word);
  words.insert(words.end(), args.script.begin(), args.script.end());
  EXPECT_EQ(policy_words(args, words),
            "-np 2 --on box --set run.seed=3 -m train --merge --resume 'a b'");
}

TEST(PolicyAdvice, ExplainsTheOptionsThatItPrints) {
  const std::string split = policy_advice("--split-batches on", "train.py");
  EXPECT_NE(split.find("as DDP does"), std::string::npos) << split;
  EXPECT_TRUE(split.ends_with("paceline run --split-batches on train.py")) << split;
  EXPECT_NE(policy_advice("--sync elastic_bsp", "").find("ElasticBSP"), std::string::npos);
}

}  // namespace paceline::launch::policy_advice_test
