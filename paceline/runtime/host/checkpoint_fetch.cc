#include "paceline/runtime/host/checkpoint_fetch.h"

#include <system_error>

#include "paceline/base/text.h"
#include "paceline/base/wait.h"
#include "paceline/os/events.h"

namespace paceline::runtime {

// The new thread stops an earlier fetch, and waits for it.
void CheckpointFetch::start(const cluster::FetchCheckpoint& fetch, const cluster::Host* host,
                            std::string address) {
  const net::Credentials credentials{.identity = port_.identity(),
                                     .peer_key = host != nullptr ? host->offer.key : ""};
  auto work = [this, fetch, credentials, address = std::move(address),
               offered = host != nullptr ? host->offer.checkpoint : core::SavedProgress{},
               earlier = std::move(thread_)](const std::stop_token& stop) mutable {
    constexpr Duration kPieceTimeout = std::chrono::seconds(60);
    earlier = {};
    const auto ask = [&](const AskCheckpoint& piece) {
      return net::request(address, credentials, to_text(piece), kPieceTimeout, stop);
    };
    const CheckpointLink link{ask, [this] { return options_.now(); },
                              [&](Duration time) { pause_for(time, stop); }};
    cluster::CheckpointFetched fetched{fetch, receiver_.fetch(fetch, offered, link)};
    if (!stop.stop_requested()) port_.inbox().post(cluster::Input(std::move(fetched)));
  };
  try {
    os::without_signals([&] { thread_ = std::jthread(std::move(work)); });
  } catch (const std::system_error& error) {
    port_.inbox().post(cluster::Input(cluster::CheckpointFetched{
        fetch, fail(Code::Unavailable, cat("cannot start a thread: ", error.what()))}));
  }
}

}  // namespace paceline::runtime
