#include "paceline/net/identity.h"

#include <array>

#include <boost/algorithm/hex.hpp>
#include <openssl/rand.h>

#include "paceline/base/hash.h"
#include "paceline/net/keys.h"
#include "paceline/protocol/handshake.h"

namespace paceline::net {
namespace {

// A private key and a public key both have the size of a protocol::Secret.
unsigned char* data_of(protocol::Secret& bytes) {
  return reinterpret_cast<unsigned char*>(bytes.data());
}

constexpr std::size_t kKeyBytes = 32;
constexpr std::size_t kSignatureBytes = 64;
using KeyAndSignature = std::array<unsigned char, kKeyBytes + kSignatureBytes>;
using SigningContext = std::unique_ptr<EVP_MD_CTX, decltype(&EVP_MD_CTX_free)>;

}  // namespace

KeyPair key_pair_of(const Identity& identity) {
  auto seed = protocol::parse_secret(identity.secret());
  if (!seed) return {nullptr, EVP_PKEY_free};
  return {EVP_PKEY_new_raw_private_key(EVP_PKEY_ED25519, nullptr, data_of(*seed), seed->size()),
          EVP_PKEY_free};
}

std::string fingerprint_of(const EVP_PKEY* key) {
  protocol::Secret raw{};
  std::size_t size = raw.size();
  if (key == nullptr || EVP_PKEY_get_id(key) != EVP_PKEY_ED25519 ||
      EVP_PKEY_get_raw_public_key(key, data_of(raw), &size) != 1) {
    return {};
  }
  return sha256_hex(raw);
}

Result<Identity> Identity::draw() {
  protocol::Secret seed{};
  if (RAND_priv_bytes(data_of(seed), static_cast<int>(seed.size())) != 1) {
    return fail(Code::Refused, "the system gives no random bytes for a key");
  }
  return parse(protocol::secret_hex(seed));
}

Result<Identity> Identity::parse(std::string_view secret) {
  const auto seed = protocol::parse_secret(secret);
  // The error does not quote the text, which may be a key with a typo.
  if (!seed) return invalid("the key is not 64 hexadecimal digits");
  Identity identity;
  identity.secret_ = protocol::secret_hex(*seed);
  identity.fingerprint_ = fingerprint_of(key_pair_of(identity).get());
  if (identity.fingerprint_.empty()) {
    return fail(Code::Refused, "this machine's OpenSSL has no Ed25519", "turn its FIPS mode off");
  }
  return identity;
}

std::string Identity::sign(std::string_view text) const {
  const KeyPair key = key_pair_of(*this);
  const SigningContext context(EVP_MD_CTX_new(), EVP_MD_CTX_free);
  KeyAndSignature bytes{};
  std::size_t key_size = kKeyBytes;
  std::size_t size = kSignatureBytes;
  const bool is_signed =
      key && context && EVP_PKEY_get_raw_public_key(key.get(), bytes.data(), &key_size) == 1 &&
      EVP_DigestSignInit(context.get(), nullptr, nullptr, nullptr, key.get()) == 1 &&
      EVP_DigestSign(context.get(), &bytes[kKeyBytes], &size,
                     reinterpret_cast<const unsigned char*>(text.data()), text.size()) == 1;
  return is_signed ? boost::algorithm::hex_lower(std::string(bytes.begin(), bytes.end())) : "";
}

std::string signer_of(std::string_view signature, std::string_view text) {
  KeyAndSignature bytes{};
  const bool is_hex = signature.find_first_not_of("0123456789abcdef") == std::string_view::npos;
  if (!is_hex || signature.size() != 2 * bytes.size()) return {};
  boost::algorithm::unhex(signature.begin(), signature.end(), bytes.data());
  const KeyPair key(EVP_PKEY_new_raw_public_key(EVP_PKEY_ED25519, nullptr, bytes.data(), kKeyBytes),
                    EVP_PKEY_free);
  const SigningContext context(EVP_MD_CTX_new(), EVP_MD_CTX_free);
  const bool is_valid =
      key && context &&
      EVP_DigestVerifyInit(context.get(), nullptr, nullptr, nullptr, key.get()) == 1 &&
      EVP_DigestVerify(context.get(), &bytes[kKeyBytes], kSignatureBytes,
                       reinterpret_cast<const unsigned char*>(text.data()), text.size()) == 1;
  return is_valid ? fingerprint_of(key.get()) : "";
}

}  // namespace paceline::net
