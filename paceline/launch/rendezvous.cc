#include "paceline/launch/rendezvous.h"

#include <algorithm>
#include <chrono>
#include <thread>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/launch/environment.h"
#include "paceline/os/secret_file.h"
#include "paceline/os/self.h"

namespace paceline::launch {
namespace {

namespace fs = std::filesystem;

// Time between the starts of two processes of one job, as a shared disk shows them.
constexpr Duration kMaxStartSkew = std::chrono::seconds(30);

fs::path rendezvous_file(const JobScheduler& scheduler, const std::string& folder) {
  std::string name = cat(scheduler.name, "-", scheduler.job);
  for (char& c : name) c = c == '/' || c == ' ' ? '-' : c;
  return fs::path(folder) / cat(".rendezvous-", os::user_id()) / name;  // Users may share `folder`.
}

}  // namespace

Rendezvous::Rendezvous(JobScheduler scheduler, const std::string& folder)
    : scheduler_(std::move(scheduler)),
      file_(rendezvous_file(scheduler_, folder)),
      given_(trim(variable(kJoinVariable))) {
  if (!given_.empty()) return;
  std::error_code error;
  os::make_secret_folder(file_.parent_path(), error);
  if (scheduler_.rank == 0) fs::remove(file_, error);  // An earlier attempt may have left it.
}

Rendezvous::~Rendezvous() {
  std::error_code error;
  fs::remove(mark_of(scheduler_.rank), error);
  if (scheduler_.rank == 0) fs::remove(file_, error);
}

fs::path Rendezvous::mark_of(std::uint32_t rank) const { return cat(file_.string(), ".", rank); }

// torchrun's store could pass the token on, but anyone who reaches its port can read and write it.
Status Rendezvous::check_folder(Duration timeout) const {
  if (!given_.empty() || scheduler_.name != "torchrun" || scheduler_.has_one_machine()) return {};
  if (await_marks(std::min(timeout, kMaxStartSkew))) return {};
  return invalid(cat("the machines of torchrun's job do not share the folder ",
                     file_.parent_path().parent_path().string(),
                     ", so they cannot pass on the run's token safely"),
                 "set PACELINE_JOIN=ADDRESS:PORT/TOKEN on all machines, or name a shared folder "
                 "with --set run.dir=FOLDER",
                 "torchrun");
}

// Each process leaves a mark in the folder. The first process looks for all marks, and the others
// for the first one.
bool Rendezvous::await_marks(Duration timeout) const {
  using namespace std::chrono_literals;
  const fs::path own = mark_of(scheduler_.rank);
  if (!os::write_secret(own, "")) return false;
  std::error_code error;
  const auto written = fs::last_write_time(own, error);
  const auto is_there = [&](const fs::path& mark) {  // An earlier job may have left an old one.
    return os::read_secret(mark) && fs::last_write_time(mark, error) > written - kMaxStartSkew;
  };
  const auto deadline = std::chrono::steady_clock::now() + timeout;
  for (std::uint32_t rank = 0; rank < (scheduler_.rank == 0 ? scheduler_.size : 1); ++rank) {
    while (!is_there(mark_of(rank))) {
      if (std::chrono::steady_clock::now() > deadline) return false;
      std::this_thread::sleep_for(100ms);  // Only a file shows the other process.
      const fs::directory_iterator listing(file_.parent_path(), error);  // NFS then looks again.
    }
  }
  return true;
}

Status Rendezvous::publish(const std::vector<net::JoinToken>& keys) {
  if (!given_.empty() || std::exchange(has_published_, true)) return {};
  const std::string text = join_each(keys, " ", [](auto& key) { return net::to_string(key); });
  return os::write_secret(file_, text);
}

Result<std::vector<net::JoinToken>> Rendezvous::find() const {
  const Result<std::string> text = given_.empty() ? os::read_secret(file_) : given_;
  if (!text && text.error().code != Code::NotFound) return fail(text.error());
  if (!text) {
    return fail(
        Code::NotFound,
        cat("the first process of ", scheduler_.name, "'s job has not written ", file_.string()),
        "start it in a folder that all machines share, or name one with --set run.dir=FOLDER");
  }
  std::vector<net::JoinToken> keys;
  for (const std::string_view word : split(trim(*text), ' ')) {
    if (word.empty()) continue;
    auto key = net::parse_join_token(word);
    if (!key) return fail(key.error());
    keys.push_back(std::move(*key));
  }
  return keys;
}

}  // namespace paceline::launch
