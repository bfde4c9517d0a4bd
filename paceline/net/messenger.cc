#include "paceline/net/messenger.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/net/backoff.h"

namespace paceline::net {
namespace {

constexpr Duration kMinReplyTimeout = std::chrono::seconds(1);
constexpr Duration kMaxReplyTimeout = std::chrono::seconds(3);
constexpr Duration kRedialPause = std::chrono::milliseconds(100);
constexpr Duration kMaxRedialPause = std::chrono::seconds(2);
// Time without a dial that ends an outage. A dial to an overloaded host may succeed, and its
// channel soon seems stale again. So success does not end the outage.
constexpr Duration kCalmAfter = std::chrono::seconds(5);
constexpr Duration kLastDialTimeout = std::chrono::milliseconds(500);

// An outbox keeps the newest packets, because a newer message of an agent replaces older ones.
class Outbox {
 public:
  void push(std::string packet) {
    bytes_ += packet.size();
    packets_.push_back(std::move(packet));
    while (packets_.size() > kMaxPackets || bytes_ > kMaxBytes) pop();
  }
  std::string pop() {
    std::string packet = std::move(packets_.front());
    packets_.pop_front();
    bytes_ -= packet.size();
    return packet;
  }
  bool empty() const { return packets_.empty(); }

 private:
  static constexpr std::size_t kMaxPackets = 1024;
  static constexpr std::size_t kMaxBytes = 4U << 20U;
  std::deque<std::string> packets_;
  std::size_t bytes_ = 0;
};

}  // namespace

class Messenger::Channel : public std::enable_shared_from_this<Channel> {
 public:
  Channel(TlsSocketPtr socket, Duration timeout) : socket_(std::move(socket)), timeout_(timeout) {
    socket_->deadline().clear();
  }

  TlsSocket& socket() { return *socket_; }
  bool is_open() const { return !is_finishing_ && !socket_->is_closed(); }
  Steady::time_point heard_at() const { return heard_at_; }
  bool seems_stale() const { return asked_at_ && Steady::now() - *asked_at_ > timeout_; }

  void send(std::string packet) {
    if (!asked_at_) asked_at_ = Steady::now();
    enqueue(std::move(packet));
  }
  void acknowledge() {
    if (outbox_.empty()) enqueue(encode_packet(PacketKind::Alive));
  }
  void note_bytes() {
    heard_at_ = Steady::now();
    asked_at_.reset();
  }
  void finish() {
    if (std::exchange(is_finishing_, true)) return;
    socket_->deadline().set(kClosingTimeout);
    if (!is_writing_) socket_->end_writing();
  }

 private:
  void enqueue(std::string packet) {
    if (!is_open()) return;
    outbox_.push(std::move(packet));
    if (!std::exchange(is_writing_, true)) spawn(socket_->executor(), write(shared_from_this()));
  }

  static Async<> write(std::shared_ptr<Channel> self) {
    while (!self->outbox_.empty()) {
      const std::string packet = self->outbox_.pop();
      const ErrorCode error = co_await self->socket_->write(packet);
      if (error) co_return self->socket_->close();
    }
    self->is_writing_ = false;
    if (self->is_finishing_) self->socket_->end_writing();
  }

  TlsSocketPtr socket_;
  Duration timeout_;
  Outbox outbox_;
  Steady::time_point heard_at_ = Steady::now();
  std::optional<Steady::time_point> asked_at_;  // Start of the wait for an acknowledgement.
  bool is_writing_ = false;
  bool is_finishing_ = false;
};

struct Messenger::Contact {
  Routes::Peer peer;
  std::weak_ptr<Channel> dialled = {};
  std::weak_ptr<Channel> accepted = {};
  TlsSocketPtr dialling = {};
  Steady::time_point next_dial = {};
  Steady::time_point outage_since = {};
  DialBackoff backoff{kRedialPause, kMaxRedialPause};
  Outbox waiting = {};  // Packets that wait for a channel.
  bool is_dropped = false;

  std::shared_ptr<Channel> best() const {
    std::shared_ptr<Channel> best;
    for (const auto& channel : {dialled.lock(), accepted.lock()}) {
      if (!channel || !channel->is_open()) continue;
      if (!best || channel->heard_at() > best->heard_at()) best = channel;
    }
    return best;
  }
  void attach(std::weak_ptr<Channel>& place, const std::shared_ptr<Channel>& channel) {
    if (const auto old = place.lock()) old->finish();
    place = channel;
    channel->acknowledge();
    while (!waiting.empty()) channel->send(waiting.pop());
    if (is_dropped) channel->finish();
  }
  void drop() {
    is_dropped = true;
    for (const auto& channel : {dialled.lock(), accepted.lock()}) {
      if (channel) channel->finish();
    }
    if (dialling) dialling->deadline().set(waiting.empty() ? Duration::zero() : kLastDialTimeout);
  }
};

Messenger::ContactPtr Messenger::contact_of(HostId id) {
  const Routes::Peer* const peer = context_.routes.find(id);
  if (peer == nullptr) return nullptr;
  ContactPtr& contact = contacts_[id];
  if (!contact) contact = std::make_shared<Contact>(Contact{*peer});
  return contact;
}

void Messenger::send(HostId to, const std::string& message) {
  if (message.size() > max_body_bytes(PacketKind::Message)) {
    return context_.warn(cat("a message of ", message.size(), " bytes is too large to be sent"));
  }
  const ContactPtr contact = contact_of(to);
  if (!contact) return;
  const auto channel = contact->best();
  const bool can_dial = !contact->peer.address.empty();
  if (channel) {
    channel->send(encode_packet(PacketKind::Message, message));
  } else if (can_dial) {
    contact->waiting.push(encode_packet(PacketKind::Message, message));
  }
  if (!can_dial || contact->dialling || (channel && !channel->seems_stale())) return;
  // A long pause must not delay the gateway's end. Agents repeat their messages, so a later one
  // dials.
  if (contact->next_dial - Steady::now() > kLastDialTimeout) return;
  contact->dialling = context_.make_socket();
  contact->dialling->deadline().set(kOpeningTimeout);
  spawn(context_.executor, dial(contact));
}

Async<> Messenger::dial(ContactPtr contact) {
  const TlsSocketPtr socket = contact->dialling;
  co_await pause_for(context_.executor, std::max(contact->next_dial - Steady::now(), Duration{}));
  const auto began = Steady::now();
  if (began - contact->next_dial > kCalmAfter) contact->outage_since = began;
  const Proof wanted{.key = contact->peer.key, .token = {}};
  const Status connected = co_await socket->connect(contact->peer.address, wanted);
  contact->dialling = nullptr;
  contact->next_dial = Steady::now() + contact->backoff.pause(began - contact->outage_since);
  if (!connected) {
    contact->waiting = Outbox();
    co_return;
  }
  // Dialling takes two round trips, so it shows how slow the network is.
  const auto channel = std::make_shared<Channel>(
      socket, std::clamp<Duration>(Steady::now() - began, kMinReplyTimeout, kMaxReplyTimeout));
  contact->attach(contact->dialled, channel);
  co_await listen(contact, channel);
}

Async<> Messenger::serve(HostId from, TlsSocketPtr socket) {
  const ContactPtr contact = contact_of(from);
  if (!contact) co_return;
  const auto channel = std::make_shared<Channel>(socket, kMinReplyTimeout);
  contact->attach(contact->accepted, channel);
  co_await listen(contact, channel);
}

Async<> Messenger::listen(ContactPtr contact, std::shared_ptr<Channel> channel) {
  PacketReader reader(PacketKind::Message, PacketKind::Alive);
  std::size_t unacknowledged = 0;
  for (;;) {
    std::size_t n = 0;
    const ErrorCode error = co_await channel->socket().read_some(reader.space(), n);
    if (error == asio::error::eof) co_return channel->finish();
    if (error) break;
    auto packet = reader.commit(n);
    if (!packet) break;
    channel->note_bytes();
    const bool is_message = *packet && (*packet)->kind == PacketKind::Message;
    unacknowledged = *packet ? 0 : unacknowledged + n;
    // A large message on a slow network must not look like silence.
    if (is_message || unacknowledged > PacketReader::kStepBytes) channel->acknowledge();
    if (is_message && !contact->is_dropped && context_.options.on_message) {
      context_.options.on_message(contact->peer.id, std::move((*packet)->body));
    }
  }
  channel->socket().close();
}

void Messenger::follow_routes() {
  std::erase_if(contacts_, [&](const auto& entry) {
    Contact& contact = *entry.second;
    if (context_.routes.has(contact.peer)) {
      contact.peer.address = context_.routes.find(entry.first)->address;
    } else {
      contact.drop();
    }
    return contact.is_dropped;
  });
}

void Messenger::finish() {
  for (const auto& [id, contact] : contacts_) contact->drop();
}

}  // namespace paceline::net
