#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/protocol/messages.h"

// Both ends of a new connection prove that they know the job's secret before they read anything
// else. The handshake is a pure state machine: the caller passes bytes and nonces in.
//
//   initiator -> acceptor   hello: version, who I am, whom I want, job, nonce, seal
//   acceptor -> initiator   hello: version, who I am, who you say you are, job, nonce
//                           proof = HMAC(secret, "acceptor" + both hellos), or a reason why not
//   initiator -> acceptor   proof = HMAC(secret, "initiator" + both hellos)
//
// The proof is an HMAC-SHA256 (RFC 2104) over a transcript with fresh nonces of both sides, as in
// the three-pass authentication of ISO/IEC 9798-4. So the initiator's first frame leaves after one
// round trip. The seal is an HMAC of the hello alone. The seal can be replayed, so it
// does not authenticate a connection.
//
// Invariants:
//   (1) an acceptor gives no proof before it has seen a seal;
//   (2) a recorded conversation does not help: both sides' nonces are in both proofs;
//   (3) a reflected one neither: the proofs of the two sides differ in their first word, and
//       nobody talks to itself;
//   (4) nothing is taken from a peer but these messages, of fixed size.
// The handshake only proves who opened the connection. Between hosts, TLS protects all bytes.
namespace paceline::protocol {

using Secret = std::array<std::byte, 32>;
using Nonce = std::array<std::byte, 32>;  // A nonce is never used twice.

// As text, a secret has 64 hexadecimal digits.
std::string secret_hex(const Secret& secret);
Result<Secret> parse_secret(std::string_view hex);

inline constexpr std::size_t kHelloBytes = 120;
inline constexpr std::size_t kProofBytes = 40;

struct HandshakeIdentity {
  NodeId self;
  std::string job;
  Secret secret{};
  std::uint32_t version = kProtocolVersion;  // Only tests change it.
};

struct LinkEnds {
  NodeId from;
  NodeId to;
};
// Returns the nodes that a hello names, or nullopt if it is not a hello. It authenticates nobody.
std::optional<LinkEnds> ends_of(const std::string& hello);

class Handshake {
 public:
  // Opens a connection to `peer`, and refuses any other node that answers.
  static Handshake initiator(const HandshakeIdentity& identity, NodeId peer, const Nonce& nonce);
  static Handshake acceptor(const HandshakeIdentity& identity, const Nonce& nonce);

  // Returns the bytes to send first: the initiator's hello, or nothing for the acceptor.
  std::string begin() const;

  // Returns how many bytes receive() needs next, or 0 after the end. A caller that reads no more
  // than this leaves the first frame in the stream.
  std::size_t wanted() const;

  struct Outcome {
    std::string send;            // Bytes for the caller to send, even after an error.
    std::optional<Error> error;  // The caller closes the connection.
  };
  // Takes at most wanted() bytes.
  Outcome receive(std::span<const std::byte> bytes);

  bool done() const { return state_ == State::Done; }
  // Returns who the other side claims to be. The claim is proven once done() is true.
  NodeId peer() const { return peer_; }

 private:
  enum class State { AwaitHello, AwaitProof, Done, Failed };
  enum class Side : std::uint8_t { Initiator, Acceptor };
  // The number that an acceptor sends with its proof.
  enum class Reply : std::uint32_t { Accepted, WrongSecret, WrongJob, WrongPeer };

  Handshake(const HandshakeIdentity& identity, Side side, NodeId peer, const Nonce& nonce);

  std::string hello() const;
  std::string proof(Side side) const;
  std::string seal_of(const std::string& hello) const;
  std::string reply(Reply reply) const;
  Outcome failed(Error error, std::string send = {});
  std::optional<Error> check_start() const;
  Outcome on_hello();
  Outcome on_proof();
  Error refused_by_peer(std::uint32_t reply) const;
  std::string name_of_peer() const;

  HandshakeIdentity identity_;
  Side side_;
  State state_ = State::AwaitHello;
  NodeId peer_;
  Nonce nonce_;
  std::string received_;  // The part of the next message that has arrived.
  std::string hello_of_peer_;
};

}  // namespace paceline::protocol
