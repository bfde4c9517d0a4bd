#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <variant>

#include "paceline/base/result.h"
#include "paceline/cluster/io.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/protocol/handshake.h"

// A request to a host's gateway, and its answer, are JSON objects. Nobody trusts either of them.
namespace paceline::runtime {

inline constexpr std::size_t kMaxAnswerPadding = 8'000'000;

// The host says who it is, and what the run trains. Its caller measures the link with the paddings.
struct AskHello {
  std::size_t padding = 0;  // bytes
  std::size_t answer_padding = 0;
};
struct AskStatus {};
struct AskHistory {};
struct AskFrames {
  monitoring::Json question;  // From a FrameReader.
  bool with_stats = false;    // A host that may lead needs the coordinator's statistics too.
  // Asks for a long poll: while the status lacks the batching, the answer waits for a few frames.
  bool awaits_batching = false;
};
// A trusted host asks for a piece of the newest checkpoint or the best model
// (checkpoint_transfer.h).
struct AskCheckpoint {
  core::ModelPart newest = core::ModelPart::Weights;
  std::size_t file = 0;  // Index into store::kCheckpointParts. The best model has one file.
  std::uint64_t offset = 0;
  std::size_t bytes = 0;
};
// The newest checkpoint that a machine has from earlier runs of a resumed training.
struct OwnCheckpoint {
  std::string folder = {};
  std::uint64_t progress = 0;  // See store::newest_progress().
};
struct AskJoin {
  std::uint32_t protocol = 0;
  std::string script_sha256;
  // An address without a host, ":7077", means the IP address from which the request comes.
  cluster::Offer offer;
  std::string signature = {};  // Of text_to_sign(), with the offer's key.
  OwnCheckpoint checkpoint = {};
};
// Whoever sees a signature cannot use it with another address, or after the token has changed.
std::string text_to_sign(const cluster::Offer& offer, const std::string& token);

// Only the owner may ask for the last four.
using Request = std::variant<AskHello, AskStatus, AskHistory, AskFrames, AskCheckpoint, AskJoin,
                             cluster::StopRun, core::SaveNow, cluster::Remove, cluster::Revoke>;

std::string to_text(const Request& request);
// Names in the result are short and printable, and addresses are TCP addresses.
Result<Request> parse_request(std::string_view text);

// ---- answers ----

monitoring::Json refusal(const Error& error);
// Returns the object, or the error of a refusal. An object with the key "redirect" names the
// address of the leader.
Result<monitoring::Json> parse_answer(std::string_view text);

// The leader answers AskJoin with this.
struct Welcome {
  std::string run;
  std::string config;
  std::string job_id;
  protocol::Secret secret{};
  cluster::ClusterMap map;
  std::string unreachable = {};  // Why the leader has not reached the offered address.
};
monitoring::Json to_json(const Welcome& welcome);
Result<Welcome> parse_welcome(const monitoring::Json& answer);

// ---- addresses ----

bool is_loopback(std::string_view ip);
// These return an empty text, or 0, unless the address is "HOST:PORT".
std::string ip_of(std::string_view address);
std::uint16_t port_of(std::string_view address);
std::string tcp_address(const std::string& ip, std::uint16_t port);
// Returns the address that --advertise names. It gets this port if it has none.
Result<std::string> advertised_address(const std::string& given, std::uint16_t port);

}  // namespace paceline::runtime
