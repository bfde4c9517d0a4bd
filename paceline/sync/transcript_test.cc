// Conversations that were read and found right: tests/transcripts/*.txt, replayed.
//
// A file names its policy ("policy ssp:1"), then the conversation as transcript.h writes it.
//
// After a change: sync_test --gtest_filter='Transcript*' --rewrite, then read the diff.
#include "paceline/sync/transcript.h"

#include <filesystem>
#include <fstream>
#include <set>
#include <sstream>

#include <gmock/gmock.h>

#include "paceline/base/text.h"
#include "paceline/sync/registry.h"

namespace paceline::sync {
namespace transcript_test {

Event parse_event(std::string_view text, Time now) {
  const std::vector<std::string_view> words = split(text, ' ');
  PushId push{WorkerId{static_cast<std::uint32_t>(*parse_uint(words.at(1)))}, 1, 0};
  for (const std::string_view word : std::span(words).subspan(2)) {
    const std::string_view value = word.substr(word.find('=') + 1);
    if (word.starts_with("at=")) now = from_seconds(*parse_double(value));
    if (word.starts_with("step=")) push.step = *parse_uint(value);
    if (word.starts_with("incarnation=")) push.incarnation = *parse_uint(value);
  }
  if (words[0] == "join") return {now, Joined{push.worker}};
  if (words[0] == "push") return {now, Pushed{push}};
  return {now, Left{push.worker, words[0] == "away"}};
}

// The file as it should be.
std::string replay(const std::string& text) {
  std::istringstream lines(text);
  std::string line, out;
  std::unique_ptr<SyncPolicy> policy;
  Time now{};
  while (std::getline(lines, line)) {
    if (line.starts_with("  ")) continue;  // a reason: said again
    if (line.empty() || line.starts_with("#") || line.starts_with("policy ")) {
      if (line.starts_with("policy ")) policy = *make_policy(line.substr(7));
      out += line + "\n";
      continue;
    }
    const std::string text_of_event(trim(line.substr(0, line.find("->"))));
    const Event event = parse_event(text_of_event, now);
    now = event.now;
    out += exchange_text(text_of_event, policy->step(event));
  }
  return out;
}

bool rewrite() {
  const auto arguments = ::testing::internal::GetArgvs();
  return std::find(arguments.begin(), arguments.end(), "--rewrite") != arguments.end();
}

TEST(TranscriptTest, AnEventIsWrittenAsItIsRead) {
  for (const std::string text : {"join 0", "leave 3 at=5.01", "away 3", "push 1 step=4",
                                 "push 1 step=4 incarnation=2 at=1.5"}) {
    EXPECT_EQ(to_string(parse_event(text, {})), text);
  }
}

TEST(TranscriptTest, EveryConversationIsTheOneThatWasReviewed) {
  std::set<std::string> policies_seen;
  for (const auto& file : std::filesystem::directory_iterator(PACELINE_TRANSCRIPTS)) {
    if (file.path().extension() != ".txt") continue;
    std::ifstream stream(file.path());
    const std::string text((std::istreambuf_iterator<char>(stream)), {});
    if (!text.starts_with("policy ")) continue;
    policies_seen.insert(text.substr(7, text.find_first_of(":\n") - 7));
    const std::string replayed = replay(text);
    if (rewrite()) {
      std::ofstream(file.path()) << replayed;
    } else {
      EXPECT_EQ(replayed, text) << file.path();
    }
  }
  for (const PolicyEntry& entry : policies()) {
    EXPECT_TRUE(policies_seen.contains(entry.name)) << entry.name << " has no transcript";
  }
}

}  // namespace transcript_test
}  // namespace paceline::sync
