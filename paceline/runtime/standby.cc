#include "paceline/runtime/standby.h"

#include <algorithm>
#include <fstream>
#include <set>
#include <utility>

#include <ifaddrs.h>
#include <netdb.h>
#include <openssl/evp.h>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/net/address.h"
#include "paceline/net/interfaces.h"
#include "paceline/store/checkpoint.h"

namespace paceline::runtime {
namespace {

namespace fs = std::filesystem;
using Json = nlohmann::ordered_json;
using namespace std::chrono_literals;

// After this many rounds every follower has seen that the leader is lost.
constexpr int kAgreed = 3;
constexpr Duration kShortAskTimeout = 1s;
constexpr std::uint64_t kMinPiece = 16U << 10U;  // bytes
constexpr std::uint64_t kMaxPiece = 1U << 20U;
constexpr int kShare = 10;  // Fetching takes 1 / kShare of the time.

std::string encode(std::string_view bytes) {
  std::string text(4 * ((bytes.size() + 2) / 3) + 1, '\0');
  const int size = EVP_EncodeBlock(reinterpret_cast<unsigned char*>(text.data()),
                                   reinterpret_cast<const unsigned char*>(bytes.data()),
                                   static_cast<int>(bytes.size()));
  text.resize(static_cast<std::size_t>(size));
  return text;
}
// Returns nothing if the text is not valid base64.
std::string decode(const std::string& text) {
  std::string bytes(text.size() / 4 * 3, '\0');
  const int size = EVP_DecodeBlock(reinterpret_cast<unsigned char*>(bytes.data()),
                                   reinterpret_cast<const unsigned char*>(text.data()),
                                   static_cast<int>(text.size()));
  const auto padding = static_cast<std::size_t>(
      std::count(text.end() - std::min<std::ptrdiff_t>(2, std::ssize(text)), text.end(), '='));
  bytes.resize(size < 0 ? 0 : static_cast<std::size_t>(size) - padding);
  return bytes;
}

// `host` is a numeric address.
bool is_this_host(const std::string& host) {
  ifaddrs* all = nullptr;
  if (getifaddrs(&all) != 0) return false;
  bool is_found = false;
  for (const ifaddrs* each = all; each != nullptr && !is_found; each = each->ifa_next) {
    char text[NI_MAXHOST] = {};
    if (each->ifa_addr == nullptr) continue;
    const socklen_t size =
        each->ifa_addr->sa_family == AF_INET ? sizeof(sockaddr_in) : sizeof(sockaddr_in6);
    is_found =
        getnameinfo(each->ifa_addr, size, text, sizeof text, nullptr, 0, NI_NUMERICHOST) == 0 &&
        host == text;
  }
  freeifaddrs(all);
  return is_found;
}

Json request_json(const net::JoinToken& proxy, const Json& question, Duration timeout) {
  const auto answer = net::request(proxy, question.dump(), timeout);
  return answer ? parse_json_or_null(*answer, kPeerJson) : Json();
}

}  // namespace

std::string successor_address(const std::string& address) {
  auto parsed = net::parse_address(address).value_or(net::Address{});
  const std::string& host = parsed.host;
  if (!host.starts_with("127.") && host != "::1" && host != "localhost")
    parsed.host = net::any_host(host);
  return net::to_string(parsed);
}

// ---- the leader ----

// Only the name comes from outside.
Json Followers::piece_of(const std::string& name, std::uint64_t offset, std::uint64_t bytes) {
  const Json none = {{"error", "there is no such file"}};
  if (name.find('/') != name.npos || name.starts_with('.')) return none;
  if (!files_.contains(name)) {
    const std::string newest = store::newest_checkpoint(checkpoints_);
    if (newest.empty() || !name.starts_with(newest)) return none;
    if (newest != reading_) files_.clear();
    reading_ = newest;
    for (const char* const part : store::kCheckpointParts) {
      files_.try_emplace(cat(newest, part), checkpoints_ / cat(newest, part), std::ios::binary);
    }
    if (!files_.contains(name)) return none;
  }
  std::ifstream& file = files_.at(name);
  std::string data(std::min<std::uint64_t>(bytes, kMaxPiece), '\0');
  file.clear();
  file.seekg(static_cast<std::streamoff>(offset));
  file.read(data.data(), static_cast<std::streamsize>(data.size()));
  data.resize(static_cast<std::size_t>(std::max<std::streamsize>(file.gcount(), 0)));
  return {{"data", encode(data)}, {"is_last", file.eof()}};
}

Json Followers::answer(const Json& question, const std::string& from, bool ends,
                       Clock::time_point now) {
  try {
    if (question.contains("file")) {
      return piece_of(question.at("file"), question.at("offset"), question.at("bytes"));
    }
    const std::uint64_t first = question.at("first");
    followers_[first] = {from, now, question.value("workers", std::uint64_t{1}), ends,
                         is_this_host(from)};
    // Hosts that one cut has silenced were last heard of within ask_every of each other.
    if (2 * host_count(now, times_.lost / 2) > host_count()) forget_the_lost(now);
    Json hosts = Json::array();
    for (const auto& [number, follower] : followers_) hosts.push_back(follower.address);
    const auto self = std::distance(followers_.begin(), followers_.find(first));
    if (followers_.at(first).workers == 0) followers_.erase(first);  // The follower leaves.
    return {{"hosts", std::move(hosts)},
            {"self", self},
            {"host_count", host_count()},
            {"ends", ends},
            {"checkpoint", self == 0 ? store::newest_checkpoint(checkpoints_) : ""}};
  } catch (const nlohmann::json::exception&) {
    return {{"error", "this is no question"}};
  }
}

std::size_t Followers::host_count(Clock::time_point now, Clock::duration silence) const {
  std::set<std::string> hosts;
  for (const auto& [first, follower] : followers_) {
    if (!follower.is_here && now - follower.heard <= silence) hosts.insert(follower.address);
  }
  return 1 + hosts.size();
}

bool Followers::is_minority(Clock::time_point now) const {
  return host_count() > 2 && 2 * host_count(now, times_.lost) <= host_count();
}

void Followers::forget_the_lost(Clock::time_point now) {
  std::erase_if(followers_,
                [&](const auto& each) { return now - each.second.heard > times_.lost; });
}

Followers::Clock::time_point Followers::awaited_until(const core::RunStats& stats) const {
  Clock::time_point until;
  for (const auto& [first, follower] : followers_) {
    std::uint64_t in = 0;
    for (std::uint64_t w = first; w < stats.workers.size() && w - first < follower.workers; ++w) {
      in += stats.workers[w].state != core::WorkerStats::State::Out;
    }
    if (in < follower.workers && !follower.knows_end)
      until = std::max(until, follower.heard + 2 * times_.ask_every);
  }
  return until;
}

// ---- a follower ----

Standby::Standby(net::JoinToken run, std::uint32_t first, std::uint32_t workers,
                 fs::path checkpoints, HostTimes times)
    : run_(std::move(run)),
      first_(first),
      workers_(workers),
      checkpoints_(std::move(checkpoints)),
      times_(times) {}
Standby::~Standby() = default;

net::JoinToken Standby::at(const std::string& host) const {
  auto address = net::parse_address(run_.address).value_or(net::Address{});
  address.host = host;
  return {net::to_string(address), run_.token};
}

Standby::End Standby::step() {
  const auto now = Clock::now();
  if (now >= next_question_) {
    ask_leader(now);
    if (!leader_.address.empty()) return End::Moves;
    if (refused_since_ && (ends_ || now - *refused_since_ > times_.over)) return End::Over;
    const bool is_lost = now - heard_ > (refused_since_ ? times_.dead : times_.lost);
    if (is_lost) return ends_ ? End::Over : reconcile();
    election_port_.reset();
    agreed_ = 0;
  } else if (!wanted_.empty() && now >= next_piece_) {
    fetch(now);
  }
  return End::None;
}

void Standby::say_goodbye() {
  if (std::exchange(workers_, 0) == 0) return;
  request_json(run_, {{"standby", {{"first", first_}, {"workers", 0}}}}, kShortAskTimeout);
}

void Standby::ask_leader(Clock::time_point now) {
  next_question_ = now + (election_port_ ? times_.elect_every : times_.ask_every);
  const Json question = {{"standby", {{"first", first_}, {"workers", workers_}}}};
  const auto reply =
      net::request(run_, question.dump(), election_port_ ? kShortAskTimeout : times_.ask_every);
  const bool is_refused = !reply && reply.error().code == Code::NotFound;
  refused_since_ = is_refused ? std::optional(refused_since_.value_or(now)) : std::nullopt;
  const Json answer = reply ? parse_json_or_null(*reply, kPeerJson) : Json();
  if (!answer.is_object() || !answer.contains("hosts")) return;
  heard_ = Clock::now();
  try {
    hosts_ = answer.at("hosts").get<std::vector<std::string>>();
    self_ = answer.at("self");
    host_count_ = answer.at("host_count");
    leader_ = {answer.value("leader", ""), run_.token};
    ends_ = answer.value("ends", false);
    failure_ = answer.value("failure", "");
    const std::string newest = answer.at("checkpoint");
    const bool is_name =
        newest.find_first_not_of("abcdefghijklmnopqrstuvwxyz0123456789-") == newest.npos;
    if (!wanted_.empty() || newest == have_ || !is_name) return;
    wanted_ = newest;
    part_ = offset_ = 0;
    piece_ = kMinPiece;
  } catch (const nlohmann::json::exception&) {  // The leader has another version of Paceline.
    hosts_.clear();
  }
}

// Fetches the checkpoint slowly, to leave the network to the training.
void Standby::fetch(Clock::time_point now) {
  const std::string name = cat(wanted_, store::kCheckpointParts[part_]);
  const Json answer =
      request_json(run_, {{"standby", {{"file", name}, {"offset", offset_}, {"bytes", piece_}}}},
                   times_.ask_every);
  const auto took = Clock::now() - now;
  next_piece_ = Clock::now() + kShare * took;
  piece_ = took < 500ms ? std::min(2 * piece_, kMaxPiece) : std::max(piece_ / 2, kMinPiece);
  if (!answer.is_object() || !answer.contains("data") || !answer["data"].is_string()) {
    return give_up_fetching();  // The leader is lost, or goes on from another checkpoint.
  }
  const std::string bytes = decode(answer["data"].get<std::string>());
  const fs::path fresh = checkpoints_ / cat(name, ".new");
  std::ofstream file(fresh, offset_ == 0 ? std::ios::binary : std::ios::binary | std::ios::app);
  file.write(bytes.data(), static_cast<std::streamsize>(bytes.size()));
  file.close();
  if (!file) return give_up_fetching();  // The disk may be full.
  offset_ += bytes.size();
  if (!answer.contains("is_last") || answer["is_last"] != true) return;
  // The older copy is removed soon, so this one must survive a power cut.
  if (!store::sync_to_disk(fresh)) return give_up_fetching();
  std::error_code error;
  fs::rename(fresh, checkpoints_ / name, error);
  if (error) return give_up_fetching();
  store::sync_to_disk(checkpoints_);
  offset_ = 0;
  if (++part_ < store::kCheckpointParts.size()) return;
  have_ = std::exchange(wanted_, "");
  store::remove_old_checkpoints(checkpoints_, 1, have_);
}

void Standby::give_up_fetching() {
  wanted_.clear();
  if (!have_.empty()) store::remove_old_checkpoints(checkpoints_, 1, have_);
}

// The remaining followers find each other. If they are more than half of all hosts, the first of
// them leads. With two hosts nobody can tell who is cut off, and the follower leads.
Standby::End Standby::reconcile() {
  if (hosts_.empty()) return End::None;
  const auto own = hosts_.begin() + static_cast<std::ptrdiff_t>(std::min(self_, hosts_.size() - 1));
  // Only one process of a host opens the port.
  const bool has_the_port = std::find(hosts_.begin(), own, *own) == own;
  if (!election_port_ && has_the_port) {
    auto opened = net::Proxy::open(
        {.key = {successor_address(run_.address), run_.token},
         .answer = [](const std::string&, const std::string&) { return R"({"waits": true})"; },
         .address_of = [](NodeId) { return std::string(); }});
    if (opened) election_port_ = std::move(*opened);
  }
  std::set<std::string> here{*own};
  bool is_first = election_port_ != nullptr;
  for (std::size_t i = 0; i < hosts_.size(); ++i) {
    if (i == self_) continue;
    const Json answer =
        request_json(at(hosts_[i]), {{"standby", {{"first", first_}}}}, kShortAskTimeout);
    if (!answer.is_object()) continue;
    if (!answer.contains("waits")) {
      leader_ = at(hosts_[i]);
      election_port_.reset();
      return End::Moves;
    }
    here.insert(hosts_[i]);
    is_first = is_first && i > self_;
  }
  const bool is_enough = 2 * here.size() > host_count_ || host_count_ <= 2;
  agreed_ = is_first && is_enough ? agreed_ + 1 : 0;
  return agreed_ < kAgreed ? End::None : End::Leads;  // The others must still find this host.
}

}  // namespace paceline::runtime
