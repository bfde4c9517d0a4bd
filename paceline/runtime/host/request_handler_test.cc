#include "paceline/runtime/host/request_handler.h"

#include <filesystem>
#include <fstream>
#include <thread>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "paceline/cluster/agent.h"
#include "paceline/net/address.h"
#include "paceline/protocol/messages.h"
#include "paceline/runtime/client/control.h"

// These tests use real gateways and the clients of control.h. The agent agrees to everything.
namespace paceline::runtime {
namespace request_handler_test {

using monitoring::Json;
using ::testing::HasSubstr;

constexpr Duration kLong = std::chrono::seconds(60);
const std::string kToken(32, 't');

class TestHost {
 public:
  cluster::Offer offer() const {
    return {.name = "box",
            .key = port_->identity().fingerprint(),
            .address = port_->address(),
            .workers = 2};
  }
  net::JoinToken invitation() const { return {port_->address(), kToken}; }

  void open(const View& view, store::Trust trust = store::Trust::All) {
    const auto ask = [this, map = *view.map](cluster::Request request,
                                             const RequestHandler::OnReply& on_reply) {
      auto next = std::make_shared<cluster::ClusterMap>(map);
      if (const auto* admit = std::get_if<cluster::Admit>(&request)) {
        next->hosts.push_back({.id = next->next_host++, .offer = admit->offer, .first_worker = 4});
        next->hosts.back().offer.workers += forged_workers;
      }
      if (std::holds_alternative<cluster::Remove>(request)) next->token = "new";
      ++asked;
      on_reply({.map = next});
    };
    store::RunSpec config = store::script_defaults();
    config.model.script = "train.py";
    config.cluster.trust = trust;
    handler.emplace(RequestHandler::Options{.welcome = {"a-run", "the config", "a-job"},
                                            .config = config,
                                            .script_sha256 = "abc",
                                            .is_local = true,
                                            .status = port_->sockets() + "/status.json",
                                            .ask_agent = ask,
                                            .on_notice = [this](const std::string&) { ++notices; }},
                    view);
    port_->gateway().set_routes(view.routes());
    thread_ = std::jthread([this](const std::stop_token& stop) {
      while (!stop.stop_requested()) {
        os::await_data({port_->inbox().fd()}, std::chrono::milliseconds(20));
        for (Inbox::Mail& mail : port_->inbox().take()) {
          if (auto* question = std::get_if<Question>(&mail)) handler->take(std::move(*question));
        }
      }
    });
  }

 private:
  std::shared_ptr<Port> port_ = Port::open({"127.0.0.1:0"}).value();

 public:
  std::atomic<int> asked = 0;
  std::atomic<int> notices = 0;
  std::atomic<std::uint32_t> forged_workers = 0;
  std::optional<RequestHandler> handler;

 private:
  std::jthread thread_;
};

class RequestHandlerTest : public ::testing::Test {
 protected:
  RequestHandlerTest() {
    cluster::ClusterMap map =
        cluster::first_map({}, leader_->offer(), kToken, owner_.fingerprint());
    map.hosts.push_back({.id = map.next_host++, .offer = follower_.offer(), .first_worker = 2});
    map_ = std::make_shared<const cluster::ClusterMap>(map);
    leader_->open({0, map_, 0});
    follower_.open({1, map_, 0});
  }

  const net::Identity owner_ = net::Identity::draw().value();
  std::optional<TestHost> leader_{std::in_place};
  TestHost follower_;
  std::shared_ptr<const cluster::ClusterMap> map_;
};

TEST_F(RequestHandlerTest, AHostJoinsThroughAFollowerAndTheLeaderTriesItsAddress) {
  const auto admission =
      ask_to_join(follower_.invitation(), {.workers = 3, .script_sha256 = "abc"});
  ASSERT_TRUE(admission) << to_string(admission.error());
  EXPECT_EQ(follower_.asked, 0);
  EXPECT_EQ(admission->run, "a-run");
  EXPECT_EQ(admission->notice, "");
  const cluster::Offer& offer = admission->map.find(admission->self)->offer;
  EXPECT_EQ(offer.address, admission->port->address());
  EXPECT_EQ(ip_of(offer.address), "127.0.0.1") << "the run is on the loopback";
  EXPECT_GT(offer.bytes_per_second, 0U);
  EXPECT_EQ(admission->addresses.at(1), follower_.invitation().address);
}

TEST_F(RequestHandlerTest, AHostCannotClaimTheAddressOfAnotherOne) {
  const auto admission = ask_to_join(
      leader_->invitation(),
      {.workers = 1, .script_sha256 = "abc", .advertise = follower_.invitation().address});
  ASSERT_TRUE(admission) << to_string(admission.error());
  EXPECT_EQ(admission->map.find(admission->self)->offer.address, "");
  EXPECT_THAT(admission->notice, HasSubstr("only computes"));
}

TEST_F(RequestHandlerTest, AHostThatDoesNotFitIsToldWhy) {
  const auto why = [&](const Application& application) {
    const auto admission = ask_to_join(leader_->invitation(), application);
    return admission ? "" : to_string(admission.error());
  };
  EXPECT_THAT(why({.workers = 1, .script_sha256 = "another"}),
              HasSubstr("its script is not the run's"));
  EXPECT_THAT(why({.workers = 0, .script_sha256 = "abc"}), HasSubstr("it brings 0 workers"));
  const AskJoin old{1, "abc", follower_.offer()};
  EXPECT_THAT(ask_host(leader_->invitation().address, {kToken}, old, kLong).error().what,
              HasSubstr("another version of Paceline"));
  EXPECT_EQ(leader_->notices, 3);
  EXPECT_EQ(leader_->asked, 0);
}

TEST_F(RequestHandlerTest, AHostRefusesMoreWorkersThanItHasOffered) {
  leader_->forged_workers = 3;
  EXPECT_FALSE(ask_to_join(leader_->invitation(), {.workers = 1, .script_sha256 = "abc"}));
}

TEST_F(RequestHandlerTest, AHostMustProveTheKeyThatItNames) {
  const net::Identity own = net::Identity::draw().value();
  const cluster::Offer offer{.key = own.fingerprint(), .workers = 1};
  const auto is_admitted = [&](const std::string& signature) {
    const AskJoin join{protocol::kProtocolVersion, "abc", offer, signature};
    return ask_host(leader_->invitation().address, {kToken}, join, kLong).has_value();
  };
  EXPECT_FALSE(is_admitted(""));
  EXPECT_FALSE(is_admitted(std::string(192, 'x')));
  EXPECT_FALSE(is_admitted(owner_.sign(text_to_sign(offer, kToken))));
  EXPECT_FALSE(is_admitted(own.sign(text_to_sign(offer, "an old token"))));
  EXPECT_FALSE(is_admitted(own.sign(text_to_sign({.address = "elsewhere:1"}, kToken))));
  EXPECT_EQ(leader_->notices, 5);
  EXPECT_TRUE(is_admitted(own.sign(text_to_sign(offer, kToken))));
}

TEST_F(RequestHandlerTest, OnlyACallerFromInsideMakesTheLeaderDialAPrivateAddress) {
  const auto port = Port::open({"127.0.0.1:0"}).value();
  const auto is_dialled = [&](TestHost& leader, const std::string& caller, const std::string& ip) {
    const cluster::Offer offer{.key = port->identity().fingerprint(),
                               .address = tcp_address(ip, port_of(port->address())),
                               .workers = 1};
    const AskJoin join{protocol::kProtocolVersion, "abc", offer,
                       port->identity().sign(text_to_sign(offer, kToken))};
    const auto answer = std::make_shared<std::promise<std::string>>();
    auto text = answer->get_future();
    leader.handler->take({{.address = caller, .token = kToken},
                          to_text(join),
                          [answer](const std::string& said) { answer->set_value(said); }});
    return parse_answer(text.get())
               .and_then(parse_welcome)
               .value()
               .map.hosts.back()
               .offer.address == offer.address;
  };
  EXPECT_TRUE(is_dialled(*leader_, "192.168.1.2", "127.0.0.1"));
  EXPECT_FALSE(is_dialled(*leader_, "2001:db8::1", "127.0.0.1"));
  EXPECT_FALSE(is_dialled(*leader_, "2001:db8::1", "localhost"));
  TestHost wary;
  wary.open({0, map_, 0}, store::Trust::Owner);
  EXPECT_FALSE(is_dialled(wary, "127.0.0.1", "127.0.0.1")) << "it may come through a tunnel";
  for (const char* ip : {"0.0.0.0", "169.254.169.254", "172.31.0.1", "::ffff:10.0.0.1", "fd00::1"})
    EXPECT_EQ(net::scope_of(ip), net::Scope::Private) << ip;
  EXPECT_EQ(net::scope_of("172.32.0.1"), net::Scope::Public);
}

TEST_F(RequestHandlerTest, OnlyTheOwnerReachesTheAgent) {
  const std::string address = leader_->invitation().address;
  for (const Request& request :
       std::vector<Request>{cluster::StopRun{}, core::SaveNow{}, cluster::Remove{"box"}}) {
    const auto answer = ask_host(address, {kToken}, request, kLong);
    ASSERT_FALSE(answer);
    EXPECT_EQ(answer.error().code, Code::Refused);
  }
  EXPECT_FALSE(ask_as_owner({address, net::Identity::draw().value()}, stop_request()));
  EXPECT_EQ(leader_->asked, 0);
  EXPECT_TRUE(ask_as_owner({address, owner_}, stop_request()));
  EXPECT_EQ(ask_as_owner({address, owner_}, cluster::Remove{"box"}).value(), "new");
}

TEST_F(RequestHandlerTest, AFollowerGivesTheLeadersStatusOrElseItsOwn) {
  leader_->handler->see(monitoring::Frame{.status = {{"phase", "training"}, {"step", 7}}});
  follower_.handler->see(monitoring::Frame{.status = {{"phase", "training"}, {"step", 5}}});
  Json status = ask_for_status(follower_.invitation()).value();
  EXPECT_EQ(status["step"], 7);
  EXPECT_EQ(status["hosts"][0]["leader"], true);
  EXPECT_EQ(status.dump().find(kToken), std::string::npos);
  leader_.reset();
  EXPECT_EQ(ask_for_status(follower_.invitation()).value()["step"], 5);
  View alone{1, map_, std::nullopt};
  alone.outdated = alone.describe_wait(0, 4);
  follower_.handler->see(alone);
  EXPECT_EQ(ask_for_status(follower_.invitation()).value()["phase"], "waiting");
}

TEST(Requests, NonsenseIsRefusedAndNamesAreHarmless) {
  const std::string nested = std::string(100'000, '[') + std::string(100'000, ']');
  const auto join = [](const std::string& address) {
    return to_text(
        AskJoin{.offer = {.name = "\x1b[2J", .key = std::string(64, 'a'), .address = address}});
  };
  for (const std::string& text :
       {std::string("{"), std::string(R"({"ask": 3})"), std::string(R"({"ask": "join"})"),
        cat(R"({"ask": "frames", "known": )", nested, "}"), join("unix:/run/socket"),
        join("a\nb:1"), join(":0")}) {
    EXPECT_FALSE(parse_request(text)) << text.substr(0, 200);
  }
  EXPECT_EQ(std::get<AskJoin>(parse_request(join(":7077")).value()).offer.name, " [2J");
  EXPECT_FALSE(parse_answer(R"({"redirect": "unix:/run/socket"})"));
}

TEST_F(RequestHandlerTest, ALongPollWaitsOnlyWhileTheBatchingIsMissing) {
  std::vector<std::string> answers;
  const Question poll{.text = R"({"ask": "frames", "awaits_batching": true})",
                      .answer = [&](std::string text) { answers.push_back(std::move(text)); }};
  leader_->handler->take(poll);
  leader_->handler->see(monitoring::Frame{.status = {{"phase", "starting"}}});
  leader_->handler->see(
      monitoring::Frame{.status = {{"phase", "starting"}, {"batching", "of 24"}}});
  leader_->handler->take(poll);
  ASSERT_TRUE(ask_for_status(leader_->invitation()));  // The handler has served all earlier calls.
  leader_.reset();
  EXPECT_THAT(answers, ::testing::ElementsAre(HasSubstr("of 24"), HasSubstr("of 24")));
}

TEST_F(RequestHandlerTest, ALongPollEndsAfterAFewFrames) {
  int answers = 0;
  leader_->handler->take({.text = R"({"ask": "frames", "awaits_batching": true})",
                          .answer = [&](const std::string&) { ++answers; }});
  for (int frame = 0; frame < 4; ++frame)
    leader_->handler->see(monitoring::Frame{.status = {{"phase", "starting"}}});
  ASSERT_TRUE(ask_for_status(leader_->invitation()));  // The handler has served all earlier calls.
  leader_.reset();
  EXPECT_EQ(answers, 1);
}

TEST(JoinTokenFile, OnlyItsOwnerReadsItAndOtherHostsGetTheOutsideAddress) {
  const auto temporary = os::PrivateFolder::make().value();
  const store::RunFolder folder{temporary->path()};
  EXPECT_THAT(to_string(read_join_token(folder).error()), HasSubstr("is not running"));
  ASSERT_TRUE(write_join_token(folder, {"0.0.0.0:7077", "token"}, "10.0.0.1:7077"));
  EXPECT_EQ(std::filesystem::status(folder.join_token()).permissions(),
            std::filesystem::perms::owner_read | std::filesystem::perms::owner_write);
  EXPECT_EQ(net::to_string(read_join_token(folder).value()), "0.0.0.0:7077/token");
  std::ofstream(folder.join_token()) << "0.0.0.0:7077/token\nanother-host 10.0.0.1:7077\n";
  EXPECT_EQ(read_join_token(folder)->address, "10.0.0.1:7077");
}

}  // namespace request_handler_test
}  // namespace paceline::runtime
