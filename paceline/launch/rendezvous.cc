#include "paceline/launch/rendezvous.h"

#include <chrono>
#include <cstdlib>
#include <thread>
#include <utility>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/launch/environment.h"
#include "paceline/launch/python.h"
#include "paceline/os/secret_file.h"
#include "paceline/os/self.h"

namespace paceline::launch {
namespace {

namespace fs = std::filesystem;

fs::path rendezvous_file(const JobScheduler& scheduler, const std::string& folder) {
  std::string name = cat(scheduler.name, "-", scheduler.job);
  for (char& c : name) c = c == '/' || c == ' ' ? '-' : c;
  return fs::path(folder) / cat(".rendezvous-", os::user_id()) / name;  // Users may share `folder`.
}

// Sets a text in torchrun's store, or prints the text if it is there.
constexpr const char* kStore = R"(
import datetime, os, sys
from torch.distributed import TCPStore
host, _, port = sys.argv[1].rpartition("-")
store = TCPStore(host, int(port), is_master=False, timeout=datetime.timedelta(seconds=300))
if "PACELINE_JOIN" in os.environ:  # not on a command line, where others see it
    store.set("paceline", os.environ["PACELINE_JOIN"])
elif store.check(["paceline"]):
    print(store.get("paceline").decode())
)";

// The store outlasts a restart of the job, and may hold old values. So each value has a nonce, and
// the values count only when all processes confirm that they have read the same ones.
constexpr const char* kGather = R"(
import datetime, hashlib, json, sys, time, uuid
from torch.distributed import TCPStore
job, rank, size, own = json.loads(sys.argv[1])
host, _, port = job.rpartition("-")
deadline = time.monotonic() + 120
store = TCPStore(host, int(port), is_master=False, timeout=datetime.timedelta(seconds=120))
def exchange(name, text):
    store.set(f"paceline/{name}/{rank}", text)
    keys = [f"paceline/{name}/{each}" for each in range(size)]
    return store.multi_get(keys) if store.check(keys) else []
text = json.dumps([own, uuid.uuid4().hex])
while time.monotonic() < deadline:
    texts = exchange("value", text)
    digest = hashlib.sha256(b"".join(texts)).hexdigest()
    if texts and set(exchange("digest", digest)) == {digest.encode()}:
        print(json.dumps([json.loads(each)[0] for each in texts]))
        break
    time.sleep(0.2)
)";

}  // namespace

std::vector<monitoring::Json> gather_through_torchrun(const JobScheduler& scheduler,
                                                      const monitoring::Json& own) {
  const auto request =
      monitoring::Json::array({scheduler.job, scheduler.rank, scheduler.size, own});
  const auto answer =
      run_python(find_python().value_or("python3"), kGather, monitoring::json_line(request));
  const monitoring::Json values = parse_json_or_null(answer.value_or(""), kLocalJson);
  if (!values.is_array()) return {};
  return values.get<std::vector<monitoring::Json>>();
}

Rendezvous::Rendezvous(JobScheduler scheduler, const std::string& folder, std::string python)
    : scheduler_(std::move(scheduler)),
      python_(std::move(python)),
      file_(rendezvous_file(scheduler_, folder)),
      given_(trim(variable(kJoinVariable))) {
  if (!given_.empty()) return;
  std::error_code error;
  os::make_secret_folder(file_.parent_path(), error);
  if (scheduler_.rank == 0) fs::remove(file_, error);  // An earlier attempt may have left it.
  uses_store_ = scheduler_.name == "torchrun" && !scheduler_.has_one_machine() && !await_marks();
  if (!uses_store_ || scheduler_.local > 0) return;
  notify(cat("the machines do not share the folder ", folder,
             ", so the run's token goes through torchrun's store. Whoever reaches that port can "
             "read or replace the token. To prevent that, set PACELINE_JOIN=ADDRESS:PORT/TOKEN on "
             "all machines, or name a shared folder with --set run.dir=FOLDER"));
}

Rendezvous::~Rendezvous() {
  std::error_code error;
  fs::remove(mark_of(scheduler_.rank), error);
  if (scheduler_.rank == 0) fs::remove(file_, error);
}

fs::path Rendezvous::mark_of(std::uint32_t rank) const { return cat(file_.string(), ".", rank); }

// Each process leaves a mark in the folder. The first process looks for all marks, and the others
// for the first one. Unlike an answer in the store, a stranger cannot forge a mark.
bool Rendezvous::await_marks() const {
  using namespace std::chrono_literals;
  const fs::path own = mark_of(scheduler_.rank);
  if (!os::write_secret(own, "")) return false;
  std::error_code error;
  const auto written = fs::last_write_time(own, error);
  const auto is_there = [&](const fs::path& mark) {  // An earlier job may have left an old one.
    return os::read_secret(mark) && fs::last_write_time(mark, error) > written - 30s;
  };
  const auto deadline = std::chrono::steady_clock::now() + 10s;
  for (std::uint32_t rank = 0; rank < (scheduler_.rank == 0 ? scheduler_.size : 1); ++rank) {
    while (!is_there(mark_of(rank))) {
      if (std::chrono::steady_clock::now() > deadline) return false;
      std::this_thread::sleep_for(100ms);  // Only a file shows the other process.
      const fs::directory_iterator listing(file_.parent_path(), error);  // NFS then looks again.
    }
  }
  return true;
}

Result<std::string> Rendezvous::ask_store(const std::string& text) const {
  text.empty() ? unsetenv(kJoinVariable) : setenv(kJoinVariable, text.c_str(), 1);
  auto answer = run_python(python_, kStore, scheduler_.job);
  unsetenv(kJoinVariable);
  if (answer) return std::move(*answer);
  return fail(Code::Unavailable, "torchrun's store cannot be reached", "see above");
}

Status Rendezvous::publish(const std::vector<net::JoinToken>& keys) {
  if (!given_.empty() || std::exchange(has_published_, true)) return {};
  const std::string text = join_each(keys, " ", [](auto& key) { return net::to_string(key); });
  const Status written = os::write_secret(file_, text);
  return uses_store_ ? ask_store(text).map([](const std::string&) {}) : written;
}

Result<std::vector<net::JoinToken>> Rendezvous::find() const {
  Result<std::string> text = given_.empty() ? os::read_secret(file_) : given_;
  if (uses_store_) {  // The file may be an old one.
    const auto stored = ask_store("");
    if (!stored) return fail(stored.error());
    text = cat(trim(text.value_or("")), " ", *stored);
  }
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
