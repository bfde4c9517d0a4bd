#include "paceline/cluster/messages.h"

#include <algorithm>
#include <array>
#include <functional>

#include "paceline/base/text.h"
#include "paceline/protocol/fields.h"

namespace paceline::core {

std::string_view validate(Engine engine) {
  return protocol::require(engine <= Engine::Lockstep, "an unknown engine");
}

}  // namespace paceline::core

namespace paceline::cluster {

// The reader finds these rules by the namespace of their types.

std::string_view validate(Presence presence) {
  return protocol::require(presence <= Presence::Expelled, "an unknown presence");
}

std::string_view validate(Stage stage) {
  return protocol::require(stage <= Stage::Training, "an unknown stage");
}

std::string_view validate(WorkerReport::State state) {
  return protocol::require(state <= WorkerReport::State::Gone, "an unknown state of a worker");
}

std::string_view validate(LoopCount count) {
  return protocol::require(count <= LoopCount::Wrong, "an unknown count of a loop");
}

std::string_view validate(const Host& host) {
  const bool fits = host.offer.workers <= kMaxWorkersOfHost &&
                    protocol::is_within(host.first_worker, host.offer.workers, kMaxWorkers);
  return protocol::require(fits, "too many workers");
}

std::string_view validate(const ClusterMap& map) {
  if (map.hosts.empty() || map.hosts.size() > kMaxHosts) return "no hosts, or too many";
  if (map.shards.size() > kMaxShards) return "too many shards";
  if (std::ranges::adjacent_find(map.hosts, std::greater_equal{}, &Host::id) != map.hosts.end() ||
      map.hosts.back().id >= map.next_host) {
    return "hosts that are out of order";
  }
  return protocol::require(std::ranges::any_of(map.hosts, &Host::votes), "no voter");
}

namespace {

template <typename Each>
Message read_one(protocol::Reader& reader) {
  Each message;
  reader.read(message);
  return message;
}

template <typename... Messages>
constexpr auto readers_of(const std::variant<Messages...>*) {
  return std::array{&read_one<Messages>...};
}

}  // namespace

// The first byte is the message's position in the variant.
std::string encode(const Message& message) {
  std::string bytes(1, static_cast<char>(message.index()));
  std::visit([&](const auto& each) { protocol::write(bytes, each); }, message);
  return bytes;
}

Result<Message> decode(std::string_view bytes) {
  static constexpr auto kReaders = readers_of(static_cast<const Message*>(nullptr));
  if (bytes.empty() || bytes.size() > kMaxMessageBytes) {
    return fail(Code::Corruption, cat("an agent's message of ", bytes.size(), " bytes"));
  }
  const std::size_t type = static_cast<unsigned char>(bytes.front());
  if (type >= kReaders.size()) {
    return fail(Code::Corruption, cat("an agent's message of the unknown type ", type));
  }
  protocol::Reader reader(std::as_bytes(std::span(bytes.substr(1))));
  Result<Message> message = kReaders[type](reader);
  if (const std::string_view problem = reader.finish(); !problem.empty()) {
    return fail(Code::Corruption, cat("an agent's message with ", problem));
  }
  return message;
}

}  // namespace paceline::cluster
