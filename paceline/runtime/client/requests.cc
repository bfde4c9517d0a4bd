#include "paceline/runtime/client/requests.h"

#include <algorithm>

#include <boost/algorithm/hex.hpp>

#include "paceline/base/json.h"
#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/report/frame.h"
#include "paceline/net/address.h"

namespace paceline::runtime {
namespace {

using monitoring::field;
using monitoring::Json;
using monitoring::text;
using monitoring::whole_number;

constexpr JsonLimits kRequestJson{.bytes = 1U << 20U, .depth = 4, .keys = 24, .values = 64};
constexpr std::size_t kMaxName = 64;      // bytes
constexpr std::size_t kMaxAddress = 262;  // bytes
constexpr std::size_t kMaxSentence = 1024;

std::string short_text(const Json& object, const char* name, std::size_t bytes = kMaxName) {
  return monitoring::valid_text(printable(text(object, name)), bytes);
}

// Returns nothing unless the whole text is hexadecimal.
std::string bytes_of_hex(const std::string& hex) {
  try {
    return boost::algorithm::unhex(hex);
  } catch (const boost::algorithm::hex_decode_error&) {
    return {};
  }
}

Json json_of(const AskHello& hello) {
  return {{"ask", "hello"},
          {"padding", std::string(hello.padding, 'x')},
          {"answer_padding", hello.answer_padding}};
}
Json json_of(const AskStatus&) { return {{"ask", "status"}}; }
Json json_of(const AskHistory&) { return {{"ask", "history"}}; }
Json json_of(const AskFrames& frames) {
  return {{"ask", "frames"},
          {"known", frames.question},
          {"with_stats", frames.with_stats},
          {"awaits_batching", frames.awaits_batching}};
}
Json json_of(const AskCheckpoint& piece) {
  return {{"ask", "checkpoint"},
          {"part", static_cast<unsigned>(piece.newest)},
          {"file", piece.file},
          {"offset", piece.offset},
          {"bytes", piece.bytes}};
}
Json json_of(const AskJoin& join) {
  const cluster::Offer& offer = join.offer;
  return {{"ask", "join"},
          {"protocol", join.protocol},
          {"script", join.script_sha256},
          {"signature", join.signature},
          {"checkpoint_folder", join.checkpoint.folder},
          {"checkpoint_progress", join.checkpoint.progress},
          {"saved_weights", offer.checkpoint.weights},
          {"saved_optimizer", offer.checkpoint.optimizer},
          {"best_loss", monitoring::or_null(offer.checkpoint.best_loss)},
          {"name", offer.name},
          {"key", offer.key},
          {"address", offer.address},
          {"workers", offer.workers},
          {"memory_bytes", offer.memory_bytes},
          {"bytes_per_second", offer.bytes_per_second},
          {"round_trip_microseconds", offer.round_trip_microseconds},
          {"is_secondary", offer.is_secondary}};
}
Json json_of(const cluster::StopRun& stop) { return {{"ask", "stop"}, {"who", stop.who}}; }
Json json_of(const core::SaveNow&) { return {{"ask", "save"}}; }
Json json_of(const cluster::Revoke&) { return {{"ask", "revoke"}}; }
Json json_of(const cluster::Remove& remove) {
  return {{"ask", "remove"}, {"machine", remove.machine}};
}

Result<Request> parse_join(const Json& json) {
  AskJoin join{.protocol = whole_number<std::uint32_t>(json, "protocol"),
               .script_sha256 = short_text(json, "script"),
               .offer = {.name = short_text(json, "name"),
                         .key = text(json, "key"),
                         .address = text(json, "address"),
                         .workers = whole_number<std::uint32_t>(json, "workers"),
                         .memory_bytes = whole_number<std::uint64_t>(json, "memory_bytes"),
                         .bytes_per_second = whole_number<std::uint64_t>(json, "bytes_per_second"),
                         .is_secondary = field(json, "is_secondary") == true,
                         .checkpoint = {whole_number<std::uint64_t>(json, "saved_weights"),
                                        whole_number<std::uint64_t>(json, "saved_optimizer"),
                                        monitoring::number(json, "best_loss")},
                         .round_trip_microseconds =
                             whole_number<std::uint32_t>(json, "round_trip_microseconds")},
               .signature = short_text(json, "signature", kMaxSentence),
               .checkpoint = {short_text(json, "checkpoint_folder", kMaxSentence),
                              whole_number<std::uint64_t>(json, "checkpoint_progress")}};
  if (join.offer.name.empty()) join.offer.name = "a machine";
  const std::string& key = join.offer.key;
  if (key.size() != 64 || boost::algorithm::hex_lower(bytes_of_hex(key)) != key) {
    return invalid("the machine has sent no valid key");
  }
  const std::string& address = join.offer.address;
  if (!address.empty() &&
      port_of(address.starts_with(':') ? cat("caller", address) : address) == 0) {
    return invalid("the machine has sent no valid address");
  }
  return join;
}

std::optional<net::Address> parse_tcp(std::string_view address) {
  if (address.size() > kMaxAddress) return std::nullopt;
  const auto parsed = net::parse_tcp_address(address);
  return parsed ? std::optional(*parsed) : std::nullopt;
}

}  // namespace

std::string text_to_sign(const cluster::Offer& offer, const std::string& token) {
  return cat("paceline join ", offer.address, "/", token);
}

std::string to_text(const Request& request) {
  return monitoring::json_line(std::visit([](const auto& each) { return json_of(each); }, request));
}

Result<Request> parse_request(std::string_view text) {
  const Json json = parse_json_or_null(text, kRequestJson);
  const std::string ask = monitoring::text(json, "ask");
  if (ask == "hello")
    return AskHello{0,
                    std::min(whole_number<std::size_t>(json, "answer_padding"), kMaxAnswerPadding)};
  if (ask == "status") return AskStatus{};
  if (ask == "history") return AskHistory{};
  if (ask == "frames")
    return AskFrames{field(json, "known"), field(json, "with_stats") == true,
                     field(json, "awaits_batching") == true};
  if (ask == "checkpoint") {
    const auto part = static_cast<core::ModelPart>(whole_number<std::uint8_t>(json, "part"));
    return AskCheckpoint{
        std::min(part, core::ModelPart::BestModel), whole_number<std::size_t>(json, "file"),
        whole_number<std::uint64_t>(json, "offset"), whole_number<std::size_t>(json, "bytes")};
  }
  if (ask == "join") return parse_join(json);
  if (ask == "stop") return cluster::StopRun{short_text(json, "who")};
  if (ask == "save") return core::SaveNow{};
  if (ask == "revoke") return cluster::Revoke{};
  if (ask == "remove") return cluster::Remove{short_text(json, "machine", kMaxAddress)};
  return invalid("the run does not understand the request",
                 "install the same version of Paceline on both machines");
}

// ---- answers ----

Json refusal(const Error& error) {
  return {{"refusal",
           {{"code", to_string(error.code)},
            {"what", error.what},
            {"fix", error.fix},
            {"where", error.where}}}};
}

Result<Json> parse_answer(std::string_view text) {
  Json json = parse_json_or_null(text, kPeerJson);
  if (!json.is_object() ||
      (json.contains("redirect") && port_of(monitoring::text(json, "redirect")) == 0)) {
    return fail(Code::Corruption, "the run's answer is invalid",
                "install the same version of Paceline on both machines");
  }
  if (!json.contains("refusal")) return json;
  const Json& error = json["refusal"];
  Code code = Code::InvalidArgument;
  for (const Code each : {Code::Unavailable, Code::Refused}) {
    if (monitoring::text(error, "code") == to_string(each)) code = each;
  }
  return fail(code, short_text(error, "what", kMaxSentence), short_text(error, "fix", kMaxSentence),
              short_text(error, "where"));
}

Json to_json(const Welcome& welcome) {
  return {{"run", welcome.run},
          {"config", welcome.config},
          {"job", welcome.job_id},
          {"secret", protocol::secret_hex(welcome.secret)},
          {"map", boost::algorithm::hex_lower(cluster::encode(cluster::Latest{welcome.map}))},
          {"unreachable", welcome.unreachable}};
}

Result<Welcome> parse_welcome(const Json& answer) {
  const auto secret = protocol::parse_secret(text(answer, "secret"));
  const auto message = cluster::decode(bytes_of_hex(text(answer, "map")));
  const auto* committed = message ? std::get_if<cluster::Latest>(&*message) : nullptr;
  if (!secret || committed == nullptr) {
    return fail(Code::Corruption, "the run's welcome message is invalid",
                "install the same version of Paceline on both machines");
  }
  constexpr std::size_t kMaxFileName = 255;
  return Welcome{.run = short_text(answer, "run", kMaxFileName),
                 .config = text(answer, "config"),
                 .job_id = short_text(answer, "job"),
                 .secret = *secret,
                 .map = committed->map,
                 .unreachable = short_text(answer, "unreachable", kMaxSentence)};
}

// ---- addresses ----

bool is_loopback(std::string_view ip) {
  return ip.starts_with("127.") || ip.starts_with("::ffff:127.") || ip == "::1" ||
         ip == "localhost";
}

std::string ip_of(std::string_view address) {
  return parse_tcp(address).value_or(net::Address{}).host;
}

std::uint16_t port_of(std::string_view address) {
  return parse_tcp(address).value_or(net::Address{}).port;
}

std::string tcp_address(const std::string& ip, std::uint16_t port) {
  return net::to_string(net::Address{.host = ip, .port = port});
}

Result<std::string> advertised_address(const std::string& given, std::uint16_t port) {
  for (const std::string& address : {given, cat(given, ":", port), tcp_address(given, port)}) {
    if (port_of(address) != 0) return address;
  }
  return invalid(cat("\"", given, "\" is not a valid address"),
                 "write HOST or HOST:PORT, such as 203.0.113.7:7077", "--advertise");
}

}  // namespace paceline::runtime
