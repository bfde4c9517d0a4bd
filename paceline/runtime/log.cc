#include "paceline/runtime/log.h"

#include <ctime>

#include <unistd.h>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"

namespace paceline::runtime {

void log_line(int log, NodeId self, core::Level level, const std::string& text) {
  constexpr const char* kLevels[] = {"debug", "info", "warning", "error"};
  if (level == core::Level::Debug) return;
  timespec now{};
  clock_gettime(CLOCK_REALTIME, &now);
  std::tm utc{};
  gmtime_r(&now.tv_sec, &utc);
  char time[32];
  std::strftime(time, sizeof time, "%Y-%m-%dT%H:%M:%S", &utc);
  char host[256] = {};
  gethostname(host, sizeof host - 1);
  const std::string milliseconds = std::to_string(1000 + now.tv_nsec / 1'000'000).substr(1);
  const std::string line =
      cat(time, ".", milliseconds, "Z ", kLevels[static_cast<int>(level)], " ", host, " ",
          to_string(self.role), " ", self.index, ": ", printable_lines(text), "\n");
  (void)!write(log, line.data(), line.size());  // in one piece, whoever else writes
}

}  // namespace paceline::runtime
