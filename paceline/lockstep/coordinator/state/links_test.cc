#include "paceline/lockstep/coordinator/state/links.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::links_test {

using namespace core::testing;

TEST(Links, ProbeOneLinkAtATimeButLetNoWorkerWaitForLong) {
  core::Outputs outputs;
  core::Outbox out;
  HeapPool pool;
  Links links(out, pool);
  const auto last_probe = [&] { return all_of<core::Send>(outputs).back(); };

  out.begin(Time{}, outputs);
  for (const std::uint32_t rank : {1U, 2U, 3U}) links.measure({rank}, false);
  while (!links.is_known({1})) {
    ASSERT_EQ(last_probe().to, worker_node({1}));
    links.take({1}, std::get<protocol::Probe>(last_probe().message), 0);
  }
  EXPECT_EQ(last_probe().to, worker_node({2}));  // This worker never answers.

  out.begin(seconds(5), outputs);
  links.start_probes();
  EXPECT_EQ(last_probe().to, worker_node({3}));
}

TEST(Links, MeasureALinkOfAHundredGigabits) {
  constexpr double kRate = 12.5e9;
  core::Outputs outputs;
  core::Outbox out;
  HeapPool pool;
  Links links(out, pool);
  out.begin(Time{}, outputs);
  links.measure({1}, false);
  while (!links.is_known({1})) {
    const core::Send probe = all_of<core::Send>(outputs).back();
    const auto bytes = static_cast<double>(size_of(probe.payload));
    out.begin(out.now() + from_seconds(1e-4 + 2 * bytes / kRate), outputs);
    links.take({1}, std::get<protocol::Probe>(probe.message), 500'000'000);
  }
  EXPECT_NEAR(links.of({1}).seconds_per_byte * kRate, 1, 0.01);
}

TEST(Links, MeasureASlowLinkSoonDespiteItsBurstAndKeepItsQueueShort) {
  // The bytes per second, and the probe in which the worker stalls.
  for (auto [rate, stall] : {std::pair(9e3, 0), {125e3, 0}, {12e6, 0}, {1.3e6, 3}, {12e6, 5}}) {
    core::Outputs outputs;
    core::Outbox out;
    HeapPool pool;
    Links links(out, pool);
    out.begin(Time{}, outputs);
    links.measure({1}, false);
    while (!links.is_known({1})) {
      const core::Send probe = all_of<core::Send>(outputs).back();
      const double limited = std::max(0.0, static_cast<double>(size_of(probe.payload)) - 4096);
      const double delay = 0.04 + (--stall == 0 ? 0.35 : 0);
      out.begin(out.now() + from_seconds(delay + 2 * limited / rate), outputs);
      links.take({1}, std::get<protocol::Probe>(probe.message), 0);
    }
    EXPECT_LT(out.now(), seconds(4));
    EXPECT_NEAR(links.of({1}).seconds_per_byte * rate, 1, 0.01);

    outputs.clear();
    const core::Sender sender(worker_node({1}), 1, {pool.take(core::kWindowBytes)},
                              links.window_bytes({1}), out);
    double queued = 0;
    for (const core::Send& send : all_of<core::Send>(outputs))
      queued += static_cast<double>(size_of(send.payload));
    EXPECT_NEAR(queued / rate, 0.3, 0.2);
  }
}

TEST(Links, OnlyAFastLinkOfALargeModelIsMeasuredAgainWhenItsScriptIsReady) {
  const auto rate_found = [](double rate, std::size_t model_bytes) {
    core::Outputs outputs;
    core::Outbox out;
    HeapPool pool;
    Links links(out, pool);
    const auto answer_probes = [&](double real_rate) {
      while (links.is_probed({1})) {
        const core::Send probe = all_of<core::Send>(outputs).back();
        const auto bytes = static_cast<double>(size_of(probe.payload));
        out.begin(out.now() + from_seconds(1e-4 + 2 * bytes / real_rate), outputs);
        links.take({1}, std::get<protocol::Probe>(probe.message), model_bytes);
      }
    };
    out.begin(Time{}, outputs);
    links.measure({1}, false);
    answer_probes(rate / 10);  // The script is still starting.
    links.confirm({1}, model_bytes);
    answer_probes(rate);
    return 1 / links.of({1}).seconds_per_byte / rate;
  };
  EXPECT_NEAR(rate_found(1e9, 500'000'000), 1, 0.01);
  EXPECT_NEAR(rate_found(1e9, 1'000'000), 0.1, 0.01);
  EXPECT_NEAR(rate_found(1e7, 500'000'000), 0.1, 0.01);
}

}  // namespace paceline::lockstep::links_test
