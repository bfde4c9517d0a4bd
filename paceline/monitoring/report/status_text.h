#pragma once

#include <cstddef>
#include <deque>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/core/topic.h"
#include "paceline/monitoring/report/json_field.h"

// Turns the status of a run into text. A peer may have written the status, so any field may be
// missing, and no control character of it reaches the text.
namespace paceline::monitoring {

// Returns a line such as "step 420/1000  loss 0.3120  682 samples/s  est. speed-up 1.38x  ETA 2m".
// It omits what is unknown, so it is empty before the first step.
std::string progress_line(const Json& status);

// Returns what `paceline status` prints. `offset` is the run's clock_offset().
std::string status_report(const Json& status, double offset = 0);

struct Window {
  std::size_t columns = 80;
  std::size_t rows = 24;
  bool has_unicode = true;
  bool has_color = true;
};
// Returns the live block of a terminal. The lines are narrower than the window, and take at most
// half of its rows. `dashboard` is the address of the run's dashboard, or empty.
std::vector<std::string> status_block(const Json& status, std::string_view dashboard,
                                      const Window& window);

// AlertFilter lets the user read each alert and its fix once. The roles report some troubles as
// notices too, and a notice may come before or after its alert.
class AlertFilter {
 public:
  // Returns what to print for the alerts that are new in this status.
  std::vector<std::string> news(const Json& status);
  // Returns false if the user has already read this notice as an alert.
  bool admits(const std::string& notice, core::Topic topic = {});

 private:
  struct Notice {
    std::string text;
    core::Topic topic;
  };

  bool has_begun_ = false;
  std::set<std::string> known_;  // Keys of the alerts in the last status.
  std::deque<Notice> notices_;   // Recent notices that have not met their alert yet.
  std::deque<Json> printed_;     // Recent alerts that have not met their notice yet.
};

}  // namespace paceline::monitoring
