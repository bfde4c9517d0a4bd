#include "paceline/runtime/host/checkpoint_transfer.h"

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <span>
#include <system_error>

#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/os/machine.h"
#include "paceline/store/checkpoint.h"

namespace paceline::runtime {
namespace {

constexpr std::size_t kSmallestPiece = 64U << 10U;
constexpr std::size_t kLargestPiece = 4U << 20U;
constexpr char kPieceMark = '=';  // No JSON begins with it.

// A Download requests the pieces of one checkpoint. They grow while they are quick, so the messages
// of the training share a slow link with a piece for a moment only.
class Download {
 public:
  Download(const cluster::FetchCheckpoint& fetch, const CheckpointLink& link)
      : fetch_(fetch), link_(link) {}

  // Writes at most `room` bytes. `files` follow store::kCheckpointParts.
  Status write_to(const std::vector<os::Fd>& files, std::uint64_t room) {
    for (AskCheckpoint piece{.newest = fetch_.part}; piece.file < files.size();) {
      piece.bytes = piece_bytes_;
      const Result<std::string> answer = request(piece);
      if (!answer) return fail(answer.error());
      const std::string_view bytes = std::string_view(*answer).substr(1);
      if (bytes.size() > room || os::write_all(files[piece.file].get(), bytes) < bytes.size()) {
        return fail(Code::Refused, "this machine cannot store it",
                    "check the free disk space and the permissions of the run's folder");
      }
      room -= bytes.size();
      piece.offset += bytes.size();
      if (bytes.size() < piece.bytes) piece = {.newest = fetch_.part, .file = piece.file + 1};
    }
    return {};
  }

 private:
  Result<std::string> request(const AskCheckpoint& piece) {
    constexpr int kRetries = 3;
    constexpr Duration kQuick = std::chrono::milliseconds(500);
    if (!fetch_.is_urgent) link_.sleep((CheckpointReceiver::kBackgroundShare - 1) * took_);
    Time began = link_.now();
    Result<std::string> answer = link_.ask(piece);
    // One broken connection must not throw away a long copy.
    for (int retries = piece.offset > 0 ? kRetries : 0; !answer && retries > 0; --retries) {
      link_.sleep(std::chrono::seconds(2));
      began = link_.now();
      answer = link_.ask(piece);
    }
    if (!answer) return fail(Code::Unavailable, answer.error().what);
    took_ = link_.now() - began;
    const bool grows = fetch_.is_urgent || took_ < kQuick;
    piece_bytes_ =
        std::clamp(grows ? 2 * piece_bytes_ : piece_bytes_ / 2, kSmallestPiece, kLargestPiece);
    if (answer->starts_with(kPieceMark)) return answer;
    const auto refused = parse_answer(*answer);
    if (refused) return fail(Code::Corruption, "its answer is invalid");
    const bool may_pass = refused.error().code != Code::InvalidArgument;
    return fail(may_pass ? Code::Unavailable : Code::NotFound, refused.error().what);
  }

  const cluster::FetchCheckpoint& fetch_;
  const CheckpointLink& link_;
  std::size_t piece_bytes_ = 2 * kSmallestPiece;
  Duration took_{};  // Duration of the last request.
};

}  // namespace

std::vector<std::filesystem::path> CheckpointPlaces::folders() const {
  std::vector<std::filesystem::path> all = store::model_folders(run.now());
  all.push_back(links);
  return all;
}

// ---- sending ----

void CheckpointSender::begin(HostId caller, core::ModelPart newest) {
  constexpr std::size_t kMaxCopies = 2;
  std::erase_if(copies_, [&](const Copy& copy) { return copy.caller == caller; });
  if (copies_.size() == kMaxCopies) copies_.pop_front();
  Copy& copy = copies_.emplace_back(Copy{caller});
  if (newest == core::ModelPart::BestModel) {
    const store::BestModelFile best = store::find_best_model(places_.run.now());
    if (best.loss) copy.files.emplace_back(best.path, std::ios::binary);
    return;
  }
  const store::NewestCheckpoint found = store::find_newest_checkpoint(places_.folders(), newest);
  if (found.folder.empty()) return;
  for (const char* const suffix : store::kCheckpointParts)
    copy.files.emplace_back(found.folder / cat(found.name, suffix), std::ios::binary);
}

std::string CheckpointSender::answer(HostId caller, const AskCheckpoint& piece) {
  const auto refuse = [](Code code, const char* why) {
    return monitoring::json_line(refusal({code, why}));
  };
  if (piece.file == 0 && piece.offset == 0) begin(caller, piece.newest);
  const auto copy = std::ranges::find(copies_, caller, &Copy::caller);
  if (copy == copies_.end()) return refuse(Code::Unavailable, "it has begun other copies");
  if (piece.file >= copy->files.size())
    return refuse(Code::InvalidArgument, "it has no checkpoint");
  std::ifstream& file = copy->files[piece.file];
  std::string answer(1 + std::min(piece.bytes, kLargestPiece), kPieceMark);
  file.clear();
  file.seekg(static_cast<std::streamoff>(piece.offset));
  file.read(answer.data() + 1, std::ssize(answer) - 1);
  if (!file.is_open() || file.bad())
    return refuse(Code::InvalidArgument, "it cannot read its checkpoint");
  answer.resize(1 + static_cast<std::size_t>(file.gcount()));
  if (file.eof() && piece.file + 1 == copy->files.size()) copies_.erase(copy);
  return answer;
}

// ---- receiving ----

Result<core::SavedProgress> CheckpointReceiver::fetch(const cluster::FetchCheckpoint& fetch,
                                                      const core::SavedProgress& offered,
                                                      const CheckpointLink& link) {
  if (fetch.part == core::ModelPart::BestModel) {
    const core::SavedProgress here{.best_loss = store::find_best_model(places_.run.now()).loss};
    return offered.has_better_model(here) ? to_disk(fetch, link) : here;
  }
  if (fetch.is_urgent) {
    auto progress = to_disk(fetch, link);
    return !progress && progress.error().code == Code::Refused ? to_memory(fetch, link) : progress;
  }
  const auto here = store::find_newest_checkpoint(places_.folders(), fetch.part).progress;
  if (here.of(fetch.part) >= offered.of(fetch.part)) return here;
  auto progress = to_disk(fetch, link);
  if (progress) store::remove_old_checkpoints(places_.run.now().checkpoints(), keep_, {});
  return progress;
}

// A coordinator needs as much room again to read the checkpoint.
Result<core::SavedProgress> CheckpointReceiver::to_disk(const cluster::FetchCheckpoint& fetch,
                                                        const CheckpointLink& link) const {
  const store::RunFolder run = places_.run.through_link();
  const std::filesystem::path folder = run.path / "incoming-checkpoint";
  std::error_code error;
  std::filesystem::create_directory(folder, error);
  const bool is_best = fetch.part == core::ModelPart::BestModel;
  std::span<const char* const> suffixes = store::kCheckpointParts;
  if (is_best) suffixes = suffixes.first(1);
  std::vector<os::Fd> files;
  for (const char* const suffix : suffixes)
    files.push_back(os::open_to_append(folder / cat("last", suffix), os::Append::ToEmptied));
  const std::uint64_t room = std::filesystem::space(folder, error).available / 2;
  auto progress = Download(fetch, link).write_to(files, room).and_then([&] {
    if (!is_best) return store::move_checkpoint(folder, "last", run.checkpoints());
    return store::move_best_model(folder / cat("last", suffixes.front()), places_.run.now())
        .map([](double loss) { return core::SavedProgress{.best_loss = loss}; });
  });
  std::filesystem::remove_all(folder, error);
  return progress;
}

// A link needs no room on a disk. The next coordinator reads the checkpoint through the links.
Result<core::SavedProgress> CheckpointReceiver::to_memory(const cluster::FetchCheckpoint& fetch,
                                                          const CheckpointLink& link) {
  std::vector<os::Fd> files(store::kCheckpointParts.size());
  std::ranges::generate(files, os::open_in_memory);
  if (Status done = Download(fetch, link).write_to(files, os::free_memory() / 2); !done)
    return fail(done.error());
  const std::string name = fetch.part == core::ModelPart::Weights ? "weights" : "optimizer";
  for (std::size_t index = 0; index < files.size(); ++index) {
    const std::filesystem::path path = places_.links / cat(name, store::kCheckpointParts[index]);
    std::error_code error;
    std::filesystem::remove(path, error);
    std::filesystem::create_symlink(os::link_to(files[index]), path, error);
  }
  in_memory_[fetch.part] = std::move(files);
  return store::verify_checkpoint(places_.links, name).map(&core::Checkpoint::saved_progress);
}

}  // namespace paceline::runtime
