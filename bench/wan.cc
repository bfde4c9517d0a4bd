// Connects network namespaces by links with a bandwidth and a latency, for live.py. Unlike
// `tc netem`, it needs no optional queueing module in the kernel.
//
//   wan MEGABITS ROUND_TRIP_MS NAMESPACE...
//
// Each namespace gets a TUN device eth0. The IPv4 address of the i-th namespace must end in i,
// counted from 1. A packet passes the sender's uplink, half of the round trip, and the receiver's
// downlink. The program prints "ready" when the devices exist, and runs until it is killed.
#include <algorithm>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <map>
#include <string>
#include <vector>

#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <unistd.h>

namespace {

// Each packet begins with a virtio_net_hdr. That header lets TCP hand over many segments as one
// packet, which saves most of the CPU time.
constexpr int kVirtioHeaderBytes = 10;
constexpr int kLastAddressByte = kVirtioHeaderBytes + 19;  // End of the IPv4 destination.
constexpr int kMaxPacketBytes = kVirtioHeaderBytes + 65536;
constexpr double kQueueSeconds = 0.2;

double now() {
  return std::chrono::duration<double>(std::chrono::steady_clock::now().time_since_epoch()).count();
}

void require(bool is_ok, const char* what) {
  if (is_ok) return;
  std::perror(what);
  std::exit(1);
}

int open_device(const std::string& space) {
  require(setns(open(("/run/netns/" + space).c_str(), O_RDONLY), CLONE_NEWNET) == 0, space.c_str());
  const int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
  require(device >= 0, "/dev/net/tun");
  ifreq request{};
  std::snprintf(request.ifr_name, IFNAMSIZ, "eth0");
  request.ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR;
  require(ioctl(device, TUNSETIFF, &request) == 0, "TUNSETIFF");
  require(ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4) == 0, "TUNSETOFFLOAD");
  return device;
}

// One direction of a host's link, with a drop-tail queue.
struct Link {
  double bytes_per_second;
  double busy_until = 0;

  // Returns false if the queue is full. Otherwise the packet has passed at `busy_until`.
  bool enqueue(double time, size_t bytes) {
    if (busy_until > time + kQueueSeconds) return false;
    busy_until = std::max(busy_until, time) + bytes / bytes_per_second;
    return true;
  }
};

struct Host {
  int device;
  Link uplink;
  Link downlink;
};

struct Packet {
  size_t receiver;
  std::vector<unsigned char> bytes;
  bool has_passed_downlink = false;
};

class Network {
 public:
  explicit Network(double one_way_seconds) : one_way_seconds_(one_way_seconds) {}

  void add_host(int device, Link link) {
    hosts_.push_back({device, link, link});
    polled_.push_back({device, POLLIN, 0});
  }

  void run() {
    while (true) {
      wait();
      for (Host& host : hosts_) read_packets(host);
      forward_due_packets();
    }
  }

 private:
  // Waits until a host sends, or until a packet is due.
  void wait() {
    const double seconds = in_flight_.empty() ? 1 : in_flight_.begin()->first - now();
    const timespec timeout{0, static_cast<long>(std::clamp(seconds, 0.0, 0.9) * 1e9)};
    ppoll(polled_.data(), polled_.size(), &timeout, nullptr);
  }

  void read_packets(Host& sender) {
    unsigned char buffer[kMaxPacketBytes];
    for (ssize_t size; (size = read(sender.device, buffer, sizeof buffer)) > kLastAddressByte;) {
      const bool is_ipv4 = buffer[kVirtioHeaderBytes] >> 4 == 4;
      const size_t receiver = buffer[kLastAddressByte] - 1;
      if (!is_ipv4 || receiver >= hosts_.size() || !sender.uplink.enqueue(now(), size)) continue;
      in_flight_.emplace(sender.uplink.busy_until + one_way_seconds_,
                         Packet{receiver, {buffer, buffer + size}});
    }
  }

  void forward_due_packets() {
    while (!in_flight_.empty() && in_flight_.begin()->first <= now()) {
      auto node = in_flight_.extract(in_flight_.begin());
      Packet& packet = node.mapped();
      Host& receiver = hosts_[packet.receiver];
      if (packet.has_passed_downlink) {
        // A failed write is a lost packet, which TCP sends again.
        (void)!write(receiver.device, packet.bytes.data(), packet.bytes.size());
      } else if (receiver.downlink.enqueue(node.key(), packet.bytes.size())) {
        packet.has_passed_downlink = true;
        in_flight_.emplace(receiver.downlink.busy_until, std::move(packet));
      }
    }
  }

  double one_way_seconds_;
  std::vector<Host> hosts_;
  std::vector<pollfd> polled_;
  std::multimap<double, Packet> in_flight_;  // The key is the end of the packet's current stage.
};

}  // namespace

int main(int argc, char** argv) {
  if (argc < 4 || std::atof(argv[1]) <= 0) {
    std::fputs("usage: wan MEGABITS ROUND_TRIP_MS NAMESPACE..., with MEGABITS above 0\n", stderr);
    return 2;
  }
  const Link link{std::atof(argv[1]) * 1e6 / 8};
  Network network(std::atof(argv[2]) / 1000 / 2);
  for (int i = 3; i < argc; ++i) network.add_host(open_device(argv[i]), link);
  std::puts("ready");
  std::fflush(stdout);
  network.run();
}
