#pragma once

#include <cstdint>
#include <functional>
#include <string>

#include "paceline/runtime/requests.h"
#include "paceline/store/run_folder.h"

// A leader copies another host's checkpoint in pieces, with one request for each. The other host
// keeps no state between them. If it gets a newer checkpoint meanwhile, the checksums fail.
namespace paceline::runtime {

// Returns the answer: the piece behind a mark, or a refusal. `run` is this host's folder.
std::string answer_with_checkpoint(const store::RunFolder& run, const AskCheckpoint& piece);

// Copies the other host's newest checkpoint to run.checkpoints(), and returns its samples. `ask`
// sends one request. It returns Code::Unavailable if a request fails, Code::Corruption if the
// checkpoint is damaged, and Code::Refused if it is missing or needs more than half of the free
// disk.
Result<std::uint64_t> fetch_checkpoint(
    const store::RunFolder& run,
    const std::function<Result<std::string>(const AskCheckpoint&)>& ask);

}  // namespace paceline::runtime
