#pragma once

#include <string>
#include <string_view>

#include "paceline/base/result.h"

namespace paceline::net {

// An identity is an Ed25519 key pair (RFC 8032). Each agent draws one, and so does a run's owner.
class Identity {
 public:
  static Result<Identity> draw();
  static Result<Identity> parse(std::string_view secret);

  const std::string& secret() const { return secret_; }  // 64 hexadecimal digits.
  // The SHA-256 of the public key, in hexadecimal digits. It is not a secret.
  const std::string& fingerprint() const { return fingerprint_; }
  // Returns the public key and the signature, in hexadecimal digits. It is empty after a failure.
  std::string sign(std::string_view text) const;

 private:
  std::string secret_;
  std::string fingerprint_;
};

// Returns the fingerprint of the identity that has signed the text, or an empty text.
std::string signer_of(std::string_view signature, std::string_view text);

}  // namespace paceline::net
