#pragma once

#include <memory>
#include <string_view>

// Paceline uses TLS 1.3 with a pre-shared key (RFC 8446, 2.2). The key authenticates both sides
// without a certificate, an authority or a clock. Each connection has fresh session keys, so the
// pre-shared key does not decrypt a recording.
namespace paceline::net {

// One context serves both clients and servers.
class TlsContext;

// The secret is any text that nobody can guess.
std::shared_ptr<TlsContext> make_tls(std::string_view secret);

}  // namespace paceline::net
