#include "paceline/runtime/host/port.h"

#include <utility>

#include "paceline/os/interfaces.h"
#include "paceline/runtime/client/requests.h"

namespace paceline::runtime {

void Inbox::post(Mail mail) {
  constexpr std::size_t kMaxMails = 1U << 14U;
  constexpr std::size_t kMaxQuestions = 256;  // Guests must not crowd out the heartbeats.
  const MutexLock lock(mutex_);
  if (mails_.size() >= kMaxMails) return;
  if (std::holds_alternative<Question>(mail) && ++questions_ > kMaxQuestions) return;
  if (mails_.empty()) bell_.ring();
  mails_.push_back(std::move(mail));
}

std::vector<Inbox::Mail> Inbox::take() {
  const MutexLock lock(mutex_);
  bell_.clear();
  questions_ = 0;
  return std::exchange(mails_, {});
}

Result<std::shared_ptr<Port>> Port::open(const std::vector<std::string>& addresses,
                                         Duration link_timeout) {
  os::fill_standard_streams();
  auto identity = net::Identity::draw();
  if (!identity) return fail(identity.error());
  auto sockets = os::PrivateFolder::make();
  if (!sockets) return fail(sockets.error());
  auto port = std::make_shared<Port>();
  port->identity_ = std::move(*identity);
  port->sockets_ = std::move(*sockets);
  Result<std::unique_ptr<net::Gateway>> gateway = fail(Code::Refused, "cannot create a pipe");
  for (const std::string& address : addresses) {
    if (port->inbox_.fd() < 0) break;
    os::without_signals(
        [&] { gateway = net::Gateway::open(port->options_for(address, link_timeout)); });
    if (!gateway) continue;
    port->gateway_ = std::move(*gateway);
    if (!address.empty()) port->address_ = port->gateway_->address();
    return port;
  }
  return fail(gateway.error());
}

net::GatewayOptions Port::options_for(const std::string& address, Duration link_timeout) {
  return {.identity = identity_,
          .listen = address,
          .sockets = sockets(),
          .on_request =
              [this](const net::Caller& caller, std::string text,
                     std::function<void(std::string)> answer) {
                inbox_.post(Question{caller, std::move(text), std::move(answer)});
              },
          .on_message =
              [this](HostId from, const std::string& bytes) {
                auto message = cluster::decode(bytes);
                if (message) inbox_.post(cluster::Heard{from, std::move(*message)});
              },
          .on_traffic = [this](HostId from) { inbox_.post(cluster::Traffic{from}); },
          .on_warning =
              [this](const std::string& text) {
                inbox_.post(Notice{.text = text, .is_warning = true});
              },
          .link_timeout = link_timeout};
}

std::vector<std::string> Port::addresses() const {
  const bool has_ipv6 = ip_of(address_) == "::";
  if (!has_ipv6 && ip_of(address_) != "0.0.0.0") return {address_};
  std::vector<std::string> all = os::own_hosts();
  if (!has_ipv6) std::erase_if(all, os::is_ipv6);
  all.emplace_back(has_ipv6 ? "::1" : "127.0.0.1");
  for (std::string& each : all) each = tcp_address(each, port_of(address_));
  return all;
}

}  // namespace paceline::runtime
