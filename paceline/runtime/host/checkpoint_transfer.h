#pragma once

#include <filesystem>
#include <fstream>
#include <functional>
#include <list>
#include <map>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/os/fd.h"
#include "paceline/runtime/client/requests.h"
#include "paceline/store/run_folder.h"

// A host copies another host's checkpoint or best model in pieces, with one request for each.
namespace paceline::runtime {

// The places in which a host has checkpoints of its run.
struct CheckpointPlaces {
  store::RunFolder run;
  std::filesystem::path links = {};  // Folder with links to the checkpoints in the host's memory.

  std::vector<std::filesystem::path> folders() const;  // run.checkpoints() comes first.
};

// A CheckpointSender answers the requests. A copy over a slow link may outlast the checkpoint, so
// the sender keeps the files open from the first piece to the last one.
//
// Invariant: it keeps the files of two copies at most.
class CheckpointSender {
 public:
  explicit CheckpointSender(CheckpointPlaces places) : places_(std::move(places)) {}

  // Returns the piece behind a mark, or a refusal.
  std::string answer(HostId caller, const AskCheckpoint& piece);

 private:
  struct Copy {
    HostId caller = 0;
    std::vector<std::ifstream> files = {};
  };
  void begin(HostId caller, core::ModelPart newest);

  CheckpointPlaces places_;
  std::list<Copy> copies_;  // The oldest comes first.
};

// The way to the other host. Tests bring their own clock.
struct CheckpointLink {
  std::function<Result<std::string>(const AskCheckpoint&)> ask;
  std::function<Time()> now;
  std::function<void(Duration)> sleep;
};

// A CheckpointReceiver fetches checkpoints. Only one thread may use it at a time.
class CheckpointReceiver {
 public:
  // A copy in the background uses the link for one part in this many of the time.
  static constexpr int kBackgroundShare = 10;

  // The disk keeps the newest `keep` copies.
  CheckpointReceiver(CheckpointPlaces places, std::size_t keep)
      : places_(std::move(places)), keep_(keep) {}

  // Carries out the agent's output. `offered` is what the map lists for the other host. A host that
  // shares its disk with that one needs no copy. Returns Code::Unavailable if a request fails,
  // Code::Corruption if the checkpoint is damaged, and Code::Refused if it needs more than half of
  // the free room.
  Result<core::SavedProgress> fetch(const cluster::FetchCheckpoint& fetch,
                                    const core::SavedProgress& offered, const CheckpointLink& link);

 private:
  Result<core::SavedProgress> to_disk(const cluster::FetchCheckpoint& fetch,
                                      const CheckpointLink& link) const;
  Result<core::SavedProgress> to_memory(const cluster::FetchCheckpoint& fetch,
                                        const CheckpointLink& link);

  CheckpointPlaces places_;
  std::size_t keep_;
  std::map<core::ModelPart, std::vector<os::Fd>> in_memory_;
};

}  // namespace paceline::runtime
