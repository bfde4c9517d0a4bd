#include "paceline/monitoring/server/access.h"

#include <algorithm>
#include <cctype>
#include <charconv>

#include <openssl/crypto.h>

#include "paceline/base/text.h"
#include "paceline/os/interfaces.h"

namespace paceline::monitoring {
namespace {

std::string in_lower_case(std::string_view text) {
  std::string lower(text);
  for (char& c : lower) c = static_cast<char>(std::tolower(static_cast<unsigned char>(c)));
  return lower;
}

// Returns "::1" for "[::1]:80".
std::string name_in(std::string_view host) {
  const std::size_t colon = host.rfind(':');
  if (colon != host.npos && parse_uint(host.substr(colon + 1))) host = host.substr(0, colon);
  if (host.starts_with('[') && host.ends_with(']')) host = host.substr(1, host.size() - 2);
  return in_lower_case(host);
}

bool is_own_host(std::string_view host, const AccessRules& rules) {
  const std::string name = name_in(host);
  const bool is_v4 = os::is_numeric_host(name) && !os::is_ipv6(name);
  if (name == "localhost" || name == "::1" || (is_v4 && name.starts_with("127."))) return true;
  if (rules.accepts_any_address && os::is_numeric_host(name)) return true;
  const auto is_named = [&](const std::string& own) { return in_lower_case(own) == name; };
  return !name.empty() && std::ranges::any_of(rules.hosts, is_named);
}

// A reverse proxy may add TLS.
bool is_own_origin(std::string_view origin, std::string_view host) {
  const std::string given = in_lower_case(origin);
  return given == "http://" + in_lower_case(host) || given == "https://" + in_lower_case(host);
}

// The time of the comparison does not tell how many letters are right.
bool is_token(std::string_view given, std::string_view token) {
  return !token.empty() && given.size() == token.size() &&
         CRYPTO_memcmp(given.data(), token.data(), token.size()) == 0;
}

bool has_token(const Request& request, std::string_view token) {
  constexpr std::string_view kScheme = "bearer ";
  const std::string_view header = request.authorization;
  if (in_lower_case(header).starts_with(kScheme))
    return is_token(trim(header.substr(kScheme.size())), token);
  return is_token(parameter_of(request, "token").value_or(""), token);
}

std::string percent_decoded(std::string_view text) {
  std::string plain;
  while (!text.empty()) {
    unsigned char byte = 0;
    const bool is_encoded =
        text.front() == '%' && text.size() >= 3 &&
        std::from_chars(text.data() + 1, text.data() + 3, byte, 16).ptr == text.data() + 3;
    plain += is_encoded ? static_cast<char>(byte) : text.front();
    text.remove_prefix(is_encoded ? 3 : 1);
  }
  return plain;
}

}  // namespace

std::optional<Response> refusal_of(const Request& request, const AccessRules& rules) {
  if (!is_own_host(request.host, rules)) {
    return Response{403,
                    "The dashboard does not know this host name. Use the address that Paceline has "
                    "printed, or list the name in PACELINE_DASHBOARD_HOSTS.\n"};
  }
  if (request.origin && !is_own_origin(*request.origin, request.host))
    return Response{403, "Other web pages may not use this dashboard.\n"};
  if (!has_token(request, rules.token) && !has_token(request, rules.action_token)) {
    return Response{
        401,
        "The dashboard needs its token. Use the whole address that Paceline has printed, "
        "or type `paceline watch` for a new one.\n"};
  }
  return std::nullopt;
}

bool may_act(const Request& request, const AccessRules& rules) {
  return request.is_local && has_token(request, rules.action_token);
}

std::string_view path_of(const Request& request) {
  return std::string_view(request.target).substr(0, request.target.find('?'));
}

std::optional<std::string> parameter_of(const Request& request, std::string_view name) {
  const std::size_t mark = request.target.find('?');
  if (mark == std::string::npos) return std::nullopt;
  for (const std::string_view pair :
       split(std::string_view(request.target).substr(mark + 1), '&')) {
    if (pair.starts_with(cat(name, "="))) return percent_decoded(pair.substr(name.size() + 1));
  }
  return std::nullopt;
}

}  // namespace paceline::monitoring
