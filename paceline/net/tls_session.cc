#include "paceline/net/tls_session.h"

#include <algorithm>
#include <array>
#include <new>

#include <boost/asio/error.hpp>
#include <boost/asio/ssl/error.hpp>
#include <openssl/err.h>
#include <openssl/hmac.h>
#include <openssl/x509.h>

#include "paceline/net/keys.h"

namespace paceline::net {
namespace {

constexpr unsigned char kSuite[] = {0x13, 0x01};  // TLS_AES_128_GCM_SHA256
constexpr unsigned char kName[] = "paceline";
constexpr unsigned kNameBytes = sizeof kName - 1;
constexpr long kMaxCertificateBytes = 4096;
// A record adds 22 bytes.
constexpr std::size_t kWireBytes = TlsSession::kMaxPlainBytes + (4U << 10U);

int find_token(SSL* ssl, const unsigned char*, std::size_t, SSL_SESSION** session) {
  *session = static_cast<TlsSession*>(SSL_get_app_data(ssl))->pre_shared_key();
  return 1;
}

int offer_token(SSL* ssl, const EVP_MD*, const unsigned char** name, std::size_t* size,
                SSL_SESSION** session) {
  *name = kName;
  *size = kNameBytes;
  return find_token(ssl, nullptr, 0, session);
}

bool use_identity(SSL_CTX* context, const Identity& identity) {
  const KeyPair key = key_pair_of(identity);
  const std::unique_ptr<X509, decltype(&X509_free)> owner(X509_new(), X509_free);
  X509* const certificate = owner.get();
  if (!key || certificate == nullptr) return false;
  X509_NAME* const name = X509_get_subject_name(certificate);
  return X509_NAME_add_entry_by_txt(name, "CN", MBSTRING_ASC, kName, -1, -1, 0) == 1 &&
         X509_set_issuer_name(certificate, name) == 1 &&
         ASN1_INTEGER_set(X509_get_serialNumber(certificate), 1) == 1 &&
         ASN1_TIME_set_string(X509_getm_notBefore(certificate), "700101000000Z") == 1 &&
         ASN1_TIME_set_string(X509_getm_notAfter(certificate), "99991231235959Z") == 1 &&
         X509_set_pubkey(certificate, key.get()) == 1 &&
         X509_sign(certificate, key.get(), nullptr) > 0 &&
         SSL_CTX_use_cert_and_key(context, certificate, key.get(), nullptr, 1) == 1;
}

bool restrict_algorithms(SSL_CTX* context) {
  return SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION) == 1 &&
         SSL_CTX_set_max_proto_version(context, TLS1_3_VERSION) == 1 &&
         // A pre-shared key belongs to one hash.
         SSL_CTX_set_ciphersuites(context, "TLS_AES_128_GCM_SHA256") == 1 &&
         SSL_CTX_set1_groups_list(context, "X25519") == 1 &&
         SSL_CTX_set1_sigalgs_list(context, "ed25519") == 1;
}

}  // namespace

Result<TlsSetup> make_tls_setup(const Identity* identity) {
  TlsSetup setup(SSL_CTX_new(TLS_method()), SSL_CTX_free);
  SSL_CTX* const context = setup.get();
  if (context == nullptr || !restrict_algorithms(context) ||
      (identity != nullptr && !use_identity(context, *identity))) {
    return fail(Code::Refused, "OpenSSL cannot set up TLS 1.3 with this Ed25519 key");
  }
  // Nobody resumes a session. So a resumed one has proven the token.
  SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_OFF);
  SSL_CTX_set_options(context, SSL_OP_NO_TICKET);
  SSL_CTX_set_num_tickets(context, 0);
  SSL_CTX_set_session_id_context(context, kName, kNameBytes);
  SSL_CTX_set_psk_use_session_callback(context, offer_token);
  SSL_CTX_set_psk_find_session_callback(context, find_token);
  SSL_CTX_set_mode(context, SSL_MODE_NO_AUTO_CHAIN);
  SSL_CTX_set_max_cert_list(context, kMaxCertificateBytes);
  SSL_CTX_set_verify(context, SSL_VERIFY_PEER, nullptr);
  SSL_CTX_set_cert_verify_callback(
      context, [](X509_STORE_CTX*, void*) { return 1; }, nullptr);
  return setup;
}

TlsSession::TlsSession(const TlsSetup& setup) : ssl_(SSL_new(setup.get()), SSL_free) {
  BIO* inner = nullptr;
  BIO* outer = nullptr;
  if (!ssl_ || BIO_new_bio_pair(&inner, kWireBytes, &outer, kWireBytes) != 1) {
    throw std::bad_alloc();
  }
  SSL_set_bio(ssl_.get(), inner, inner);
  SSL_set_app_data(ssl_.get(), this);
  wire_.reset(outer);
}

void TlsSession::begin(bool as_client, const std::string& token) {
  as_client ? SSL_set_connect_state(ssl_.get()) : SSL_set_accept_state(ssl_.get());
  token_ = &token;
}

// OpenSSL takes a pre-shared key as a session to resume.
SSL_SESSION* TlsSession::pre_shared_key() {
  constexpr unsigned char kPurpose[] = "paceline tls";
  used_token_ = *token_;
  if (used_token_.empty()) return nullptr;
  std::array<unsigned char, 32> key{};
  SSL_SESSION* const session = SSL_SESSION_new();
  const bool is_good = session != nullptr &&
                       HMAC(EVP_sha256(), used_token_.data(), static_cast<int>(used_token_.size()),
                            kPurpose, sizeof kPurpose - 1, key.data(), nullptr) != nullptr &&
                       SSL_SESSION_set1_master_key(session, key.data(), key.size()) == 1 &&
                       SSL_SESSION_set_cipher(session, SSL_CIPHER_find(ssl_.get(), kSuite)) == 1 &&
                       SSL_SESSION_set_protocol_version(session, TLS1_3_VERSION) == 1 &&
                       SSL_SESSION_set1_id_context(session, kName, kNameBytes) == 1;
  if (is_good) return session;
  SSL_SESSION_free(session);
  return nullptr;
}

ErrorCode TlsSession::shake_hands() {
  ERR_clear_error();
  return error_of(SSL_do_handshake(ssl_.get()));
}

Proof TlsSession::proof() const {
  if (SSL_session_reused(ssl_.get()) == 1) return {.key = {}, .token = used_token_};
  const X509* const certificate = SSL_get0_peer_certificate(ssl_.get());
  if (certificate == nullptr) return {};
  return {.key = fingerprint_of(X509_get0_pubkey(certificate)), .token = {}};
}

std::string TlsSession::export_secret(std::size_t size) const {
  constexpr std::string_view kLabel = "EXPERIMENTAL paceline link";  // RFC 5705, 4
  std::string secret(size, '\0');
  const int result =
      SSL_export_keying_material(ssl_.get(), reinterpret_cast<unsigned char*>(secret.data()), size,
                                 kLabel.data(), kLabel.size(), nullptr, 0, 0);
  return result == 1 ? secret : std::string();
}

// The versions of OpenSSL differ in the alert that they send.
bool TlsSession::is_wrong_token(const ErrorCode& error) {
  if (error.category() != asio::error::get_ssl_category()) return false;
  const int alert = ERR_GET_REASON(static_cast<unsigned>(error.value())) - SSL_AD_REASON_OFFSET;
  return alert == SSL_AD_ILLEGAL_PARAMETER || alert == SSL_AD_DECRYPT_ERROR;
}

// `result` is that of the last call of OpenSSL.
ErrorCode TlsSession::error_of(int result) const {
  const int kind = SSL_get_error(ssl_.get(), result);
  if (kind == SSL_ERROR_NONE) return {};
  if (kind == SSL_ERROR_WANT_READ) return asio::error::would_block;
  if (kind == SSL_ERROR_ZERO_RETURN) return asio::error::eof;
  const auto code = static_cast<int>(ERR_get_error());
  if (code == 0) return asio::ssl::error::unexpected_result;
  return {code, asio::error::get_ssl_category()};
}

ErrorCode TlsSession::encrypt(std::span<const char> plain) {
  ERR_clear_error();
  return error_of(SSL_write(ssl_.get(), plain.data(), static_cast<int>(plain.size())));
}

ErrorCode TlsSession::decrypt(std::span<char> space, std::size_t& n) {
  n = 0;
  ERR_clear_error();
  while (n < space.size() && !read_error_) {
    std::size_t size = 0;
    const ErrorCode error =
        error_of(SSL_read_ex(ssl_.get(), space.data() + n, space.size() - n, &size));
    if (error == asio::error::would_block) return n > 0 ? ErrorCode() : error;
    read_error_ = error;
    n += size;
  }
  return n > 0 ? ErrorCode() : read_error_;
}

std::span<const char> TlsSession::outgoing() {
  if (BIO_ctrl_pending(wire_.get()) == 0) return {};
  char* bytes = nullptr;
  const int size = BIO_nread0(wire_.get(), &bytes);
  return {bytes, static_cast<std::size_t>(size)};
}

void TlsSession::sent(std::size_t n) {
  char* bytes = nullptr;
  if (n > 0) BIO_nread(wire_.get(), &bytes, static_cast<int>(n));
}

std::span<char> TlsSession::incoming_space() {
  char* room = nullptr;
  const int size = BIO_nwrite0(wire_.get(), &room);
  return {room, static_cast<std::size_t>(std::max(size, 0))};
}

std::span<char> TlsSession::wanted_space() {
  const std::size_t wanted = BIO_ctrl_get_read_request(wire_.get());
  const std::span<char> space = incoming_space();
  return space.first(std::min(space.size(), wanted));
}

void TlsSession::received(std::size_t n) {
  char* room = nullptr;
  if (n > 0) BIO_nwrite(wire_.get(), &room, static_cast<int>(n));
}

}  // namespace paceline::net
