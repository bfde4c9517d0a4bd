#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <string>

#include <openssl/ssl.h>

#include "paceline/base/result.h"
#include "paceline/net/asio.h"
#include "paceline/net/identity.h"

// Paceline uses TLS 1.3 (RFC 8446) in two ways, and neither needs an authority or a clock:
//
//   a token   is a pre-shared key, which both sides prove. The secret of a link is one too;
//   a key     comes in a self-signed certificate. TLS checks that the peer holds the key, and the
//             caller compares the fingerprint. Nothing else in the certificate counts.
//
// Each connection has fresh session keys, so neither secret decrypts a recording.
namespace paceline::net {

// One setup serves both clients and servers.
using TlsSetup = std::shared_ptr<SSL_CTX>;
// A client without an identity proves a token, or nothing.
Result<TlsSetup> make_tls_setup(const Identity* identity);

// A peer has proven at most one of these.
struct Proof {
  std::string key;  // A fingerprint.
  std::string token;
};

// A session encrypts into one buffer and decrypts from another one, and knows no socket. So the
// caller can move whole buffers. asio::ssl::stream makes a system call for each record of 16 KiB,
// which costs more than AES does. The error would_block means that more bytes must arrive.
class TlsSession {
 public:
  static constexpr std::size_t kMaxPlainBytes = 128U << 10U;

  explicit TlsSession(const TlsSetup& setup);
  TlsSession(const TlsSession&) = delete;
  TlsSession& operator=(const TlsSession&) = delete;

  // The session reads the token when the handshake needs it. An empty token is none.
  void begin(bool as_client, const std::string& token);
  ErrorCode shake_hands();
  // Valid once the handshake has succeeded.
  Proof proof() const;
  // Returns bytes that only the two ends of this session know (RFC 8446, 7.5), or none on failure.
  std::string export_secret(std::size_t size) const;
  // Returns true if a handshake has failed because the server has another token.
  static bool is_wrong_token(const ErrorCode& error);

  // Once outgoing() is empty, it takes up to kMaxPlainBytes, in up to 128 calls.
  ErrorCode encrypt(std::span<const char> plain);
  // Decrypts all records that have arrived. If that gives bytes, an error waits for the next call.
  ErrorCode decrypt(std::span<char> space, std::size_t& n);

  std::span<const char> outgoing();
  void sent(std::size_t n);
  std::span<char> incoming_space();
  // After would_block: the part of that space that stays within the current record.
  std::span<char> wanted_space();
  void received(std::size_t n);

  // Only OpenSSL's callbacks use this. It returns null without a token.
  SSL_SESSION* pre_shared_key();

 private:
  ErrorCode error_of(int result) const;

  std::unique_ptr<SSL, decltype(&SSL_free)> ssl_;
  std::unique_ptr<BIO, decltype(&BIO_free)> wire_{nullptr, BIO_free};
  const std::string* token_ = nullptr;
  std::string used_token_;
  ErrorCode read_error_;
};

}  // namespace paceline::net
