#include "paceline/runtime/client/frame_log.h"

#include <algorithm>
#include <iterator>

namespace paceline::runtime {
namespace {

constexpr std::size_t kLoggedFrames = 128;
// Limit for each kind of item, such as points or spans, in an answer. The oldest are left out.
constexpr std::size_t kItemsInAnswer = 4096;
constexpr double kReadersBytesPerSecond = 128e3;
constexpr double kLongestPauseSeconds = 30;
// These estimates save the log from writing each answer twice.
constexpr std::size_t kBytesPerItem = 45;
constexpr std::size_t kBytesPerWorker = 500;

// Returns the newest items that fit, and takes their room.
template <typename T>
std::vector<T> take_newest(const std::vector<T>& all, std::size_t& room) {
  const std::size_t count = std::min(all.size(), room);
  room -= count;
  return {all.end() - static_cast<std::ptrdiff_t>(count), all.end()};
}

struct ItemRoom {
  std::size_t limit = kItemsInAnswer;
  std::size_t points = limit;
  std::size_t spans = limit;
  std::size_t barriers = limit;
  std::size_t left_out = limit;

  // Returns what fits of the frame, without its status.
  monitoring::Frame take(const monitoring::Frame& frame) {
    return {.began = frame.began,
            .seconds = frame.seconds,
            .points = take_newest(frame.points, points),
            .spans = take_newest(frame.spans, spans),
            .barriers = take_newest(frame.barriers, barriers),
            .left_out = take_newest(frame.left_out, left_out)};
  }
  std::size_t taken() const { return 4 * limit - points - spans - barriers - left_out; }
};

// The items of one kind occupy the reader's link for 50 ms, so they hardly delay an exchange.
ItemRoom room_for(std::uint64_t bytes_per_second) {
  constexpr std::size_t kFewestItems = 16;
  if (bytes_per_second == 0) return {};
  return {
      std::clamp<std::size_t>(bytes_per_second / 20 / kBytesPerItem, kFewestItems, kItemsInAnswer)};
}

// Leaves out all that grows with the run. The reader is a host, so its map has the list of hosts.
monitoring::Frame narrowed(const monitoring::Frame& whole, const Ranks& ranks) {
  monitoring::Frame part{.began = whole.began,
                         .seconds = whole.seconds,
                         .points = whole.points,
                         .barriers = whole.barriers};
  const auto is_wanted = [&](const auto& item) { return ranks.has(item.worker); };
  std::ranges::copy_if(whole.spans, std::back_inserter(part.spans), is_wanted);
  std::ranges::copy_if(whole.left_out, std::back_inserter(part.left_out), is_wanted);
  if (!whole.status.is_object()) return part;
  for (const auto& [key, value] : whole.status.get_ref<const monitoring::Json::object_t&>())
    part.status[key] = key == "workers" || key == "hosts" ? monitoring::Json::array() : value;
  std::size_t others = 0;
  for (const monitoring::Json& worker : monitoring::list(whole.status, "workers")) {
    if (ranks.has(monitoring::whole_number(worker, "rank"))) {
      part.status["workers"].push_back(worker);
    } else if (monitoring::text(worker, "state") != "out") {
      ++others;
    }
  }
  part.status["other_workers"] = others;
  return part;
}

}  // namespace

std::vector<monitoring::Frame> merge_frames(std::vector<monitoring::Frame> frames) {
  std::vector<monitoring::Frame> merged;
  for (monitoring::Frame& frame : frames) {
    if (merged.empty() || merged.back().began != frame.began ||
        merged.back().seconds > frame.seconds) {
      merged.push_back(std::move(frame));
      continue;
    }
    monitoring::Frame& last = merged.back();
    last.seconds = frame.seconds;
    last.status = std::move(frame.status);
    std::ranges::move(frame.points, std::back_inserter(last.points));
    std::ranges::move(frame.spans, std::back_inserter(last.spans));
    std::ranges::move(frame.barriers, std::back_inserter(last.barriers));
    std::ranges::move(frame.left_out, std::back_inserter(last.left_out));
  }
  return merged;
}

bool lacks_batching(const monitoring::Json& status) {
  return monitoring::text(status, "phase") == "starting" &&
         monitoring::field(status, "batching").is_null();
}

void FrameLog::add(const monitoring::Frame& frame) {
  if (!frames_.empty()) frames_.back().status = nullptr;
  if (frames_.size() == kLoggedFrames) frames_.pop_front();
  frames_.push_back(ItemRoom().take(frame));
  frames_.back().status = frame.status;
  ++count_;
}

monitoring::Json FrameLog::answer(const monitoring::Json& question,
                                  std::chrono::steady_clock::time_point now) {
  const std::uint64_t known = monitoring::whole_number(question, "log") == id_
                                  ? monitoring::whole_number(question, "count")
                                  : 0;
  const std::size_t missing = std::min(count_ - std::min(known, count_), frames_.size());
  std::vector<monitoring::Json> frames;
  ItemRoom room = room_for(monitoring::whole_number(question, "bytes_per_second"));
  const monitoring::Json& only = monitoring::field(question, "only");
  const Ranks ranks{monitoring::whole_number(only, "first"),
                    monitoring::whole_number(only, "count")};
  std::size_t workers = 0;
  for (std::size_t age = 0; age < missing; ++age) {
    const monitoring::Frame& logged = frames_[frames_.size() - 1 - age];
    monitoring::Frame wanted = only.is_object() ? narrowed(logged, ranks) : logged;
    monitoring::Frame part = room.take(wanted);
    if (age > 0 && part.points.empty() && part.spans.empty() && part.barriers.empty()) continue;
    part.status = std::move(wanted.status);
    workers += monitoring::list(part.status, "workers").size();
    frames.push_back(monitoring::to_json(part));
  }
  std::ranges::reverse(frames);
  const auto bytes = static_cast<double>(kBytesPerItem * room.taken() + kBytesPerWorker * workers);
  const double pause =
      std::min(std::max(to_seconds(busy_until_ - now), 0.0) + bytes / kReadersBytesPerSecond,
               kLongestPauseSeconds);
  busy_until_ = now + from_seconds(pause);
  return {{"log", id_}, {"count", count_}, {"pause", pause}, {"frames", std::move(frames)}};
}

monitoring::Json FrameReader::question(std::uint64_t bytes_per_second,
                                       std::optional<Ranks> only) const {
  monitoring::Json json = {
      {"log", log_}, {"count", count_}, {"bytes_per_second", bytes_per_second}};
  if (only) json["only"] = {{"first", only->first}, {"count", only->count}};
  return json;
}

FrameReader::News FrameReader::read(const monitoring::Json& answer) {
  if (!monitoring::field(answer, "frames").is_array()) return {};  // The host no longer leads.
  const bool continues = log_ != 0 || known_.began == 0;
  log_ = monitoring::whole_number(answer, "log");
  count_ = monitoring::whole_number(answer, "count");
  News news{.pause = from_seconds(std::clamp(monitoring::number(answer, "pause").value_or(0), 0.0,
                                             kLongestPauseSeconds))};
  for (const monitoring::Json& json : monitoring::list(answer, "frames")) {
    auto frame = monitoring::frame_of(json);
    if (!frame) continue;
    const bool is_known =
        frame->began == known_.began ? frame->seconds <= known_.seconds : frame->began == 0;
    if (continues || !is_known) news.frames.push_back(std::move(*frame));
  }
  if (news.frames.empty()) return news;
  if (known_.status.is_null()) known_.status = news.frames.back().status;
  for (monitoring::Frame& frame : news.frames) {
    if (frame.status.is_null()) frame.status = known_.status;
  }
  known_.status = news.frames.back().status;
  return news;
}

}  // namespace paceline::runtime
