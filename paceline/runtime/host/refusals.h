#pragma once

#include <algorithm>
#include <chrono>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/text.h"
#include "paceline/base/time.h"

namespace paceline::runtime {

// A text that puts words before a long reason may have lost the reason's end.
inline bool quotes(const std::string& text, const std::string& reason) {
  constexpr std::size_t kComparedLetters = 400;
  return text.find(reason.substr(0, kComparedLetters)) != std::string::npos;
}

// Keeps the reasons for which Paceline has refused this host's workers. The user reads each reason
// once: at the very end, or when it is clear that the run goes on.
class Refusals {
 public:
  void add(Time now, NodeId node, bool is_main, const std::string& why) {
    constexpr std::size_t kMaxReasons = 64;
    if (why.empty() || entries_.size() >= kMaxReasons) return;
    auto entry = std::ranges::find(entries_, why, &Entry::why);
    if (entry == entries_.end()) entry = entries_.insert(entry, {now, node, why});
    entry->is_main |= is_main;
  }

  // The news of a worker's end quotes the reason.
  bool are_quoted_in(const std::string& text) const {
    return std::ranges::any_of(entries_,
                               [&](const Entry& entry) { return quotes(text, entry.why); });
  }

  // Before the first step, the other workers may need long to meet the same refusal.
  std::vector<std::string> take_due(Time now, bool is_training) {
    return take_until(now - std::chrono::seconds(is_training ? 5 : 60));
  }
  std::vector<std::string> take_all() { return take_until(Time::max()); }

  bool holds_reason_of_main() const {
    return std::ranges::any_of(entries_, &Entry::is_held_of_main);
  }
  bool explain(const std::string& error) const {
    return holds_reason_of_main() || are_quoted_in(error);
  }
  // Returns the refusal that has ended the run with this error, if any.
  std::optional<std::string> take_reason_of(const std::string& error) {
    auto entry = std::ranges::find_if(entries_, &Entry::is_held_of_main);
    if (entry == entries_.end())
      entry = std::ranges::find_if(entries_, [&](const Entry& e) { return quotes(error, e.why); });
    if (entry == entries_.end()) return std::nullopt;
    entry->is_shown = true;
    return entry->why;
  }

 private:
  struct Entry {
    Time since;
    NodeId node;  // The first worker with this reason.
    std::string why;
    bool is_main = false;
    bool is_shown = false;

    bool is_held_of_main() const { return is_main && !is_shown; }
  };

  std::vector<std::string> take_until(Time last) {
    std::vector<std::string> lines;
    for (Entry& entry : entries_) {
      if (entry.since <= last && !std::exchange(entry.is_shown, true))
        lines.push_back(cat("refused ", to_string(entry.node), ": ", entry.why));
    }
    return lines;
  }

  std::vector<Entry> entries_;
};

}  // namespace paceline::runtime
