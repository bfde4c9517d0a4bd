#pragma once

#include <map>
#include <memory>
#include <string>

#include "paceline/net/route_table.h"

namespace paceline::net {

// The messenger carries messages between agents. They have connections of their own, so they never
// wait behind a model. Either side may have opened a channel, and a message takes the channel that
// was heard last.
//
// After a cable was pulled, TCP would try again only after ever longer pauses. So the receiver
// acknowledges all bytes, and a sender that hears nothing for a second dials again. It uses the old
// channel until the new one stands, so a network that is only slow loses nothing.
class Messenger {
 public:
  explicit Messenger(GatewayContext& context) : context_(context) {}

  void send(HostId to, const std::string& message);
  // Serves a channel that this host has opened, until the channel ends.
  Async<> serve(HostId from, TlsSocketPtr socket);
  // Forgets the hosts that the routes no longer have.
  void follow_routes();
  // Sends what is queued, and then closes all channels.
  void finish();

 private:
  class Channel;
  struct Contact;
  using ContactPtr = std::shared_ptr<Contact>;

  ContactPtr contact_of(HostId id);
  Async<> dial(ContactPtr contact);
  Async<> listen(ContactPtr contact, std::shared_ptr<Channel> channel);

  GatewayContext& context_;
  std::map<HostId, ContactPtr> contacts_;
};

}  // namespace paceline::net
