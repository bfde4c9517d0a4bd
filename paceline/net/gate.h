#pragma once

#include <functional>
#include <memory>
#include <string>
#include <string_view>

#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/base/time.h"

// Other machines reach a run through its gate: one port, with TLS by the run's token. A caller
// either asks a question and gets an answer, one line of text each. Or it begins the handshake of
// protocol/handshake.h, and the gate connects it with the process that the handshake names.
namespace paceline::net {

// Where a gate is, and what opens it.
struct GateKey {
  std::string address;  // "192.168.1.20:7077"
  std::string token;
};
// "ADDRESS:PORT/TOKEN"
std::string to_string(const GateKey& key);
Result<GateKey> parse_gate_key(std::string_view text);

struct GateOptions {
  GateKey key;  // the address: port 0 for any that is free
  // Both are called on a thread of the gate.
  std::function<std::string(const std::string& question, const std::string& from)> answer;
  // The address of that process on this host, as "unix:name". Empty: the run has no such process.
  std::function<std::string(NodeId)> address_of;
};

class Gate {
 public:
  // Refused if nobody can listen there.
  static Result<std::unique_ptr<Gate>> open(GateOptions options);
  ~Gate();  // waits up to two seconds for callers to leave, then closes their connections
  Gate(const Gate&) = delete;
  Gate& operator=(const Gate&) = delete;

  std::string address() const;  // with the port that it became

 private:
  class Impl;
  explicit Gate(std::unique_ptr<Impl> impl);
  std::unique_ptr<Impl> impl_;
};

// Asks a question at a gate, and waits for the answer.
// Code::NotFound: the machine is there, and nobody listens at that port.
Result<std::string> ask(const GateKey& key, const std::string& question, Duration timeout);

}  // namespace paceline::net
