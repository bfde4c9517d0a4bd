#include "paceline/monitoring/dashboard/dashboard.h"

#include <string_view>

namespace paceline::monitoring {

// CMakeLists.txt makes this text from the files in web/.
extern const char kHtml[];

std::string live_html() { return kHtml; }

std::string report_html(const Json& data) {
  // JSON has "<" only inside strings. Without it, no text can end the element or begin a comment.
  std::string escaped;
  for (const char c : json_line(data)) {
    if (c == '<') {
      escaped += "\\u003c";
    } else {
      escaped += c;
    }
  }
  constexpr std::string_view kElement = R"(<script id="data" type="application/json">)";
  std::string html = kHtml;
  return html.insert(html.find(kElement) + kElement.size(), escaped);
}

}  // namespace paceline::monitoring
