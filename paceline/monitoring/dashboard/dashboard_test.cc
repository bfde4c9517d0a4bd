#include "paceline/monitoring/dashboard/dashboard.h"

#include <gtest/gtest.h>

namespace paceline::monitoring {
namespace {

// Returns the text that a browser takes for the page's data.
std::string data_in(const std::string& html) {
  const std::size_t begin = html.find('>', html.find("<script id=\"data\"")) + 1;
  return html.substr(begin, html.find('<', begin) - begin);
}

TEST(Dashboard, ALivePageHasNoData) { EXPECT_EQ(data_in(live_html()), ""); }

TEST(Dashboard, NoTextLeavesTheDataOfAReport) {
  const std::string html = report_html({{"</script>", "<!--<script>\\<\xff"}});
  EXPECT_EQ(Json::parse(data_in(html)), Json({{"</script>", "<!--<script>\\<\uFFFD"}}));
}

}  // namespace
}  // namespace paceline::monitoring
