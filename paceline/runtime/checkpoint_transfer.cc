#include "paceline/runtime/checkpoint_transfer.h"

#include <filesystem>
#include <fstream>
#include <system_error>

#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/store/checkpoint.h"

namespace paceline::runtime {
namespace {

constexpr std::size_t kPieceBytes = 4U << 20U;  // A shorter piece is the last one of its file.
constexpr char kPieceMark = '=';                // No JSON begins with it.

// The coordinator needs as much room again to read the checkpoint.
Status download_checkpoint(const std::filesystem::path& folder,
                           const std::function<Result<std::string>(const AskCheckpoint&)>& ask) {
  std::error_code error;
  std::filesystem::create_directory(folder, error);
  std::uint64_t room = std::filesystem::space(folder, error).available / 2;
  const auto no_room = fail(Code::Refused, "this machine cannot store it",
                            "is there space, and may you write there?", folder.string());
  if (error) return no_room;
  for (std::size_t part = 0; part < store::kCheckpointParts.size(); ++part) {
    const os::Fd file = os::open_to_append(folder / cat("last", store::kCheckpointParts[part]),
                                           os::Append::ToEmptied);
    for (std::uint64_t offset = 0;; offset += kPieceBytes) {
      const Result<std::string> answer = ask({part, offset});
      if (!answer) return fail(Code::Unavailable, answer.error().what);
      if (!answer->starts_with(kPieceMark)) {
        const auto refused = parse_answer(*answer);
        return refused ? fail(Code::Corruption, "its answer makes no sense")
                       : fail(refused.error());
      }
      const std::string_view piece = std::string_view(*answer).substr(1);
      if (piece.size() > room || os::write_all(file.get(), piece) < piece.size()) return no_room;
      room -= piece.size();
      if (piece.size() < kPieceBytes) break;
    }
  }
  return {};
}

}  // namespace

std::string answer_with_checkpoint(const store::RunFolder& run, const AskCheckpoint& piece) {
  const std::filesystem::path folder = store::find_newest_checkpoint(run).folder;
  std::ifstream file;
  if (!folder.empty() && piece.part < store::kCheckpointParts.size()) {
    file.open(folder / cat(store::newest_checkpoint(folder), store::kCheckpointParts[piece.part]),
              std::ios::binary);
  }
  std::string answer(1 + kPieceBytes, kPieceMark);
  if (file.is_open() && file.seekg(static_cast<std::streamoff>(piece.offset)))
    file.read(answer.data() + 1, kPieceBytes);
  if (!file.is_open() || file.bad())
    return report::json_line(refusal({Code::Refused, "it cannot read its checkpoint"}));
  answer.resize(1 + static_cast<std::size_t>(file.gcount()));
  return answer;
}

Result<std::uint64_t> fetch_checkpoint(
    const store::RunFolder& run,
    const std::function<Result<std::string>(const AskCheckpoint&)>& ask) {
  const std::filesystem::path folder = run.path / "incoming-checkpoint";
  Result<std::uint64_t> samples = download_checkpoint(folder, ask).and_then([&] {
    return store::move_checkpoint(folder, run.checkpoints());
  });
  std::error_code error;
  std::filesystem::remove_all(folder, error);
  return samples;
}

}  // namespace paceline::runtime
