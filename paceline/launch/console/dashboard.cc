#include "paceline/launch/console/dashboard.h"

#include <cstdlib>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/launch/environment.h"
#include "paceline/os/terminal.h"

namespace paceline::launch {
namespace {

constexpr const char* kTokenVariable = "PACELINE_DASHBOARD_TOKEN";

Status check_token(const std::string& token) {
  constexpr std::size_t kShortest = 16;
  constexpr const char* kLetters =
      "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._~-";
  constexpr const char* kFix = "make one: openssl rand -hex 16";
  if (token.size() < kShortest || token.find_first_not_of(kLetters) != token.npos) {
    return invalid(cat("the dashboard's token needs ", kShortest, " or more letters and digits"),
                   kFix, kTokenVariable);
  }
  if (trim(variable(kJoinVariable)).ends_with("/" + token)) {
    return invalid("the dashboard's token is sent in plain text, so it must not be the join token",
                   kFix, kTokenVariable);
  }
  return {};
}

}  // namespace

Result<std::string> open_dashboard(monitoring::Monitor& monitor,
                                   const std::optional<std::string>& dashboard) {
  monitoring::DashboardOptions options{.token = std::string(trim(variable(kTokenVariable)))};
  unsetenv(kTokenVariable);  // A script, or its tracker, may log its environment.
  if (dashboard == "off") return "";
  if (dashboard) {
    const auto address = net::parse_tcp_address(*dashboard);
    if (!address) {
      return invalid(cat("expected HOST:PORT, got '", *dashboard, "'"),
                     "write 127.0.0.1:9090 for this machine, 0.0.0.0:9090 for all, or off",
                     "--dashboard");
    }
    options.address = *address;
  }
  const bool is_token_given = !options.token.empty();
  if (is_token_given) {
    if (auto ok = check_token(options.token); !ok) return fail(ok.error());
  }
  const std::string hosts = variable("PACELINE_DASHBOARD_HOSTS");
  for (const std::string_view host : split(hosts, ',')) options.hosts.emplace_back(trim(host));
  auto url = monitor.serve(std::move(options));
  if (!url && dashboard) return fail_at(url.error(), "--dashboard");
  if (!url) {
    warn(url.error().what);
    return "";
  }
  const std::string start = url->substr(0, url->rfind('=') + 1);
  // Others may read a log. Jupyter saves what its pseudo-terminal shows.
  const bool is_notebook = !variable("JPY_PARENT_PID").empty();
  if (os::is_terminal(os::kStandardError) && !is_notebook) return start + monitor.action_token();
  // The random token only shows this run. The user's own token may outlive the run.
  return is_token_given ? cat(start, "$", kTokenVariable) : *url;
}

void announce_dashboard(const std::string& url) {
  if (url.empty()) return;
  notify(cat("dashboard: ", url));
  show_dashboard(url);
}

}  // namespace paceline::launch
