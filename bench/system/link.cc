// Measures one way to move bytes between two hosts, for link.py. Both ends run in this process.
//
//   link_cost tcp|cipher|link|requests MESSAGE_BYTES TOTAL_BYTES ROUND_TRIPS
//
// It prints the CPU seconds and the wall seconds of the bytes, and then those of the round trips.
#include <algorithm>
#include <array>
#include <chrono>
#include <cstring>
#include <ctime>
#include <filesystem>
#include <functional>
#include <future>
#include <iostream>
#include <memory>
#include <span>
#include <string>
#include <thread>
#include <vector>

#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <openssl/evp.h>
#include <sys/socket.h>
#include <unistd.h>

#include "paceline/base/check.h"
#include "paceline/net/gateway.h"
#include "paceline/net/pool.h"
#include "paceline/net/transport.h"

namespace paceline {
namespace {

// Each end cycles through this much memory, so that the payloads do not stay in the cache.
constexpr std::size_t kModelBytes = 256U << 20U;
constexpr std::size_t kPingBytes = 32;
constexpr Duration kTimeout = std::chrono::minutes(1);

struct Load {
  std::size_t message_bytes = 0;
  std::size_t messages = 0;
  std::size_t round_trips = 0;

  std::size_t buffers() const { return std::max<std::size_t>(1, kModelBytes / message_bytes); }
};

void print_cost(const std::function<void()>& work) {
  const std::clock_t cpu = std::clock();
  const auto began = std::chrono::steady_clock::now();
  work();
  std::cout << static_cast<double>(std::clock() - cpu) / CLOCKS_PER_SEC << " "
            << to_seconds(std::chrono::steady_clock::now() - began) << "\n";
}

// ---- the floors ----

// A blocking TCP socket. With a cipher, it seals records of TLS's size straight from the payload,
// and opens them straight into it. That is the least work that any TLS library has.
class Wire {
 public:
  Wire(int socket, bool has_cipher) : socket_(socket), has_cipher_(has_cipher) {
    const int on = 1;
    setsockopt(socket, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    const std::array<unsigned char, 16> key{};
    EVP_CipherInit_ex(cipher_.get(), EVP_aes_128_gcm(), nullptr, key.data(), nullptr, 1);
  }

  void send(std::span<unsigned char> bytes) { move(bytes, true); }
  void receive(std::span<unsigned char> bytes) { move(bytes, false); }

 private:
  static constexpr std::size_t kRecordBytes = 16U << 10U;
  static constexpr std::size_t kTagBytes = 16;
  static constexpr std::size_t kBatchRecords = 16;

  void move(std::span<unsigned char> bytes, bool sends) {
    while (!bytes.empty()) {
      const auto batch = bytes.first(std::min(bytes.size(), kBatchRecords * kRecordBytes));
      bytes = bytes.subspan(batch.size());
      const std::size_t records = (batch.size() + kRecordBytes - 1) / kRecordBytes;
      const auto wire =
          has_cipher_ ? std::span(sealed_).first(batch.size() + records * kTagBytes) : batch;
      if (has_cipher_ && sends) apply_cipher(batch, true);
      const ssize_t moved = sends ? ::send(socket_.get(), wire.data(), wire.size(), 0)
                                  : recv(socket_.get(), wire.data(), wire.size(), MSG_WAITALL);
      PACELINE_CHECK(moved == std::ssize(wire), "the socket moves the whole batch");
      if (has_cipher_ && !sends) apply_cipher(batch, false);
    }
  }

  void apply_cipher(std::span<unsigned char> batch, bool seals) {
    EVP_CIPHER_CTX* const cipher = cipher_.get();
    unsigned char* record = sealed_.data();
    for (std::size_t at = 0; at < batch.size(); at += kRecordBytes) {
      int size = static_cast<int>(std::min(kRecordBytes, batch.size() - at));
      unsigned char* const tag = record + size;
      const std::array<std::size_t, 2> nonce{++records_, 0};
      EVP_CipherInit_ex(cipher, nullptr, nullptr, nullptr,
                        reinterpret_cast<const unsigned char*>(nonce.data()), seals ? 1 : 0);
      if (!seals) EVP_CIPHER_CTX_ctrl(cipher, EVP_CTRL_AEAD_SET_TAG, kTagBytes, tag);
      EVP_CipherUpdate(cipher, seals ? record : &batch[at], &size, seals ? &batch[at] : record,
                       size);
      PACELINE_CHECK(EVP_CipherFinal_ex(cipher, tag, &size) == 1, "the record is intact");
      if (seals) EVP_CIPHER_CTX_ctrl(cipher, EVP_CTRL_AEAD_GET_TAG, kTagBytes, tag);
      record = tag + kTagBytes;
    }
  }

  os::Fd socket_;
  bool has_cipher_;
  std::unique_ptr<EVP_CIPHER_CTX, decltype(&EVP_CIPHER_CTX_free)> cipher_{EVP_CIPHER_CTX_new(),
                                                                          EVP_CIPHER_CTX_free};
  std::vector<unsigned char> sealed_ =
      std::vector<unsigned char>(kBatchRecords * (kRecordBytes + kTagBytes));
  std::size_t records_ = 0;
};

void measure_floor(const Load& load, bool has_cipher) {
  sockaddr_in address{.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
  auto* const name = reinterpret_cast<sockaddr*>(&address);
  socklen_t size = sizeof address;
  const os::Fd listener(socket(AF_INET, SOCK_STREAM, 0));
  const int dialed = socket(AF_INET, SOCK_STREAM, 0);
  PACELINE_CHECK(bind(listener.get(), name, size) == 0 && listen(listener.get(), 1) == 0 &&
                     getsockname(listener.get(), name, &size) == 0 &&
                     connect(dialed, name, size) == 0,
                 "the loopback works");
  Wire sender(dialed, has_cipher);
  Wire receiver(accept(listener.get(), nullptr, nullptr), has_cipher);

  std::vector<unsigned char> from(load.buffers() * load.message_bytes, 1);
  std::vector<unsigned char> to(from.size(), 2);
  const auto message = [&](std::span<unsigned char> all, std::size_t i) {
    return all.subspan(i % load.buffers() * load.message_bytes, load.message_bytes);
  };
  print_cost([&] {
    const std::jthread other([&] {
      for (std::size_t i = 0; i < load.messages; ++i) receiver.receive(message(to, i));
    });
    for (std::size_t i = 0; i < load.messages; ++i) sender.send(message(from, i));
  });
  print_cost([&] {
    const std::jthread other([&] {
      for (std::size_t i = 0; i < load.round_trips; ++i) {
        receiver.receive({to.data(), kPingBytes});
        receiver.send({to.data(), kPingBytes});
      }
    });
    for (std::size_t i = 0; i < load.round_trips; ++i) {
      sender.send({from.data(), kPingBytes});
      sender.receive({from.data(), kPingBytes});
    }
  });
}

// ---- Paceline ----

constexpr NodeId kServer = server_node(0);
constexpr NodeId kWorker = worker_node(WorkerId{0});

// A gateway that answers each request with that many bytes.
struct Host {
  explicit Host(HostId id)
      : sockets(std::filesystem::temp_directory_path() /
                ("paceline-link-" + std::to_string(getpid()) + "-" + std::to_string(id))),
        gateway(
            net::Gateway::open(
                {.identity = identity,
                 .listen = "127.0.0.1:0",
                 .sockets = sockets,
                 .on_request = [](const net::Caller&, const std::string& bytes,
                                  const auto& answer) { answer(std::string(stoul(bytes), 1)); }})
                .value()),
        peer{id, identity.fingerprint(), gateway->address()} {}
  ~Host() { std::filesystem::remove_all(sockets); }

  void meet(const Host& other) const {
    gateway->set_routes({.self = peer.id,
                         .peers = {peer, other.peer},
                         .host_of = [](NodeId node) -> HostId { return node == kServer ? 0 : 1; }});
  }

  net::Identity identity = net::Identity::draw().value();
  std::string sockets;
  std::unique_ptr<net::Gateway> gateway;
  net::Routes::Peer peer;
};

// A transport with its loop.
struct Process {
  Process(NodeId self, const Host& host, net::Handlers handlers)
      : transport(loop, {.self = self, .job = "link", .sockets = host.sockets}, pool,
                  std::move(handlers)) {}
  ~Process() { loop.stop(); }
  void start() {
    thread = std::jthread([this] { loop.run(); });
  }

  net::EventLoop loop;
  net::Pool pool;
  net::Transport transport;
  std::jthread thread;
};

// The worker sends each model at once, and waits for the server's word, as in a step.
void measure_link(const Load& load, const Host& first, const Host& second) {
  std::vector<Payload> kept(load.buffers());
  std::size_t arrived = 0;
  Process server(
      kServer, first,
      {.on_message = [&](NodeId from, const protocol::Message& message, Payload payload, Duration) {
        if (!payload) return server.transport.send(from, message);
        kept[arrived++ % kept.size()] = std::move(payload);
      }});
  std::promise<void> done;
  std::function<bool()> next;  // Begins a round on the worker's loop, or returns false.
  const auto go_on = [&] {
    if (!next()) std::exchange(done, {}).set_value();
  };
  Process worker(kWorker, second,
                 {.on_message = [&](auto&&...) { go_on(); }, .on_up = [&](NodeId) { go_on(); }});
  std::vector<Payload> model;
  for (std::size_t i = 0; i < load.buffers(); ++i) {
    const MutablePayload payload = worker.pool.take(load.message_bytes);
    std::ranges::fill(payload->bytes(), std::byte{1});
    model.push_back(payload);
  }
  const auto run = [&](std::size_t count, std::size_t payloads_per_round,
                       const std::function<void()>& begin) {
    next = [&, left = count]() mutable {
      if (left == 0) return false;
      const std::size_t payloads = std::min(left, payloads_per_round);
      for (std::size_t i = 0; i < payloads; ++i) {
        worker.transport.send(kServer, protocol::Initialise{}, model[i]);
      }
      left -= std::max<std::size_t>(payloads, 1);
      worker.transport.send(kServer, protocol::Ping{});
      return true;
    };
    const std::future<void> is_done = done.get_future();
    begin();
    PACELINE_CHECK(is_done.wait_for(10 * kTimeout) == std::future_status::ready, "the link works");
  };
  const auto post = [&] { PACELINE_CHECK(worker.loop.post(go_on), "the loop runs"); };

  run(model.size() + 1, model.size(), [&] {  // This fills the server's pool.
    PACELINE_CHECK(server.transport.listen(net::socket_address(first.sockets, kServer)) &&
                       worker.transport.connect(kServer, ""),
                   "the sockets have valid paths");
    server.start();
    worker.start();
  });
  print_cost([&] { run(load.messages, model.size(), post); });
  print_cost([&] { run(load.round_trips, 0, post); });
}

// A host copies a checkpoint in this way. Each request has a connection of its own.
void measure_requests(const Load& load, const Host& first, const Host& second) {
  const auto ask = [&](std::size_t times, std::size_t bytes) {
    for (std::size_t i = 0; i < times; ++i) {
      const auto answer = net::request(first.peer.address, {.identity = second.identity},
                                       std::to_string(bytes), kTimeout);
      PACELINE_CHECK(answer && answer->size() == bytes, "the gateway answers");
    }
  };
  print_cost([&] { ask(load.messages, load.message_bytes); });
  print_cost([&] { ask(load.round_trips, kPingBytes); });
}

void measure(const std::string& way, const Load& load) {
  if (way == "tcp" || way == "cipher") return measure_floor(load, way == "cipher");
  const Host first(0);
  const Host second(1);
  first.meet(second);
  second.meet(first);
  way == "link" ? measure_link(load, first, second) : measure_requests(load, first, second);
}

}  // namespace
}  // namespace paceline

int main(int count, char** words) {
  if (count != 5) {
    std::cerr
        << "usage: link_cost tcp|cipher|link|requests MESSAGE_BYTES TOTAL_BYTES ROUND_TRIPS\n";
    return 2;
  }
  const std::size_t message_bytes = std::stoul(words[2]);
  paceline::measure(words[1],
                    {message_bytes, std::stoul(words[3]) / message_bytes, std::stoul(words[4])});
}
