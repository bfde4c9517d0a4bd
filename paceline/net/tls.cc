#include "paceline/net/tls.h"

#include <cstddef>
#include <string>

#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <openssl/ssl.h>

#include "paceline/base/check.h"
#include "paceline/net/tls_context.h"

namespace paceline::net {
namespace {

constexpr unsigned char kCipher[] = {0x13, 0x01};  // TLS_AES_128_GCM_SHA256
constexpr unsigned char kIdentity[] = "paceline";

int context_index() {
  static const int index = SSL_CTX_get_ex_new_index(0, nullptr, nullptr, nullptr, nullptr);
  return index;
}

// OpenSSL takes a pre-shared key as a session to resume. Returns null if memory runs out.
SSL_SESSION* make_session(SSL* ssl) {
  const auto* tls =
      static_cast<const TlsContext*>(SSL_CTX_get_ex_data(SSL_get_SSL_CTX(ssl), context_index()));
  SSL_SESSION* session = SSL_SESSION_new();
  const bool good = session != nullptr &&
                    SSL_SESSION_set1_master_key(session, tls->key.data(), tls->key.size()) == 1 &&
                    SSL_SESSION_set_cipher(session, SSL_CIPHER_find(ssl, kCipher)) == 1 &&
                    SSL_SESSION_set_protocol_version(session, TLS1_3_VERSION) == 1 &&
                    SSL_SESSION_set1_id_context(session, kIdentity, sizeof kIdentity - 1) == 1;
  if (good) return session;
  SSL_SESSION_free(session);
  return nullptr;
}

int use_key(SSL* ssl, const EVP_MD*, const unsigned char** identity, std::size_t* size,
            SSL_SESSION** session) {
  *identity = kIdentity;
  *size = sizeof kIdentity - 1;
  *session = make_session(ssl);
  return *session == nullptr ? 0 : 1;
}

int find_key(SSL* ssl, const unsigned char*, std::size_t, SSL_SESSION** session) {
  *session = make_session(ssl);  // Only the key counts, not the client's name for it.
  return *session == nullptr ? 0 : 1;
}

TlsContext::Key key_of(std::string_view secret) {
  constexpr std::string_view kPurpose = "paceline tls";
  TlsContext::Key key{};
  unsigned int size = key.size();
  const unsigned char* done = HMAC(EVP_sha256(), secret.data(), static_cast<int>(secret.size()),
                                   reinterpret_cast<const unsigned char*>(kPurpose.data()),
                                   kPurpose.size(), key.data(), &size);
  PACELINE_CHECK(done != nullptr && size == key.size(), "OpenSSL has SHA-256");
  return key;
}

}  // namespace

std::shared_ptr<TlsContext> make_tls(std::string_view secret) {
  auto tls = std::make_shared<TlsContext>(key_of(secret));
  SSL_CTX* native = tls->context.native_handle();
  SSL_CTX_set_min_proto_version(native, TLS1_3_VERSION);
  SSL_CTX_set_max_proto_version(native, TLS1_3_VERSION);
  SSL_CTX_set_ciphersuites(native, "TLS_AES_128_GCM_SHA256");  // A key belongs to one hash.
  SSL_CTX_set_session_cache_mode(native, SSL_SESS_CACHE_OFF);
  // No client resumes a session, and a ticket would cost one more message.
  SSL_CTX_set_num_tickets(native, 0);
  // No peer needs a certificate, and no certificate is accepted in place of the key.
  SSL_CTX_set_verify(native, SSL_VERIFY_PEER, nullptr);
  SSL_CTX_set_session_id_context(native, kIdentity, sizeof kIdentity - 1);
  SSL_CTX_set_ex_data(native, context_index(), tls.get());
  SSL_CTX_set_psk_use_session_callback(native, use_key);
  SSL_CTX_set_psk_find_session_callback(native, find_key);
  return tls;
}

}  // namespace paceline::net
