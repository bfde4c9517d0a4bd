#include "paceline/runtime/child/driver.h"

#include <algorithm>
#include <memory>
#include <new>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/lockstep/replica.h"
#include "paceline/parameter_server/push/push.h"
#include "paceline/protocol/validate.h"

namespace paceline::runtime {
namespace {

constexpr Duration kFlushFiles = std::chrono::seconds(1);
constexpr std::uint32_t kFirstPeriodic = 100;  // The role's own timer ids are lower.

core::Measured measure(core::Evaluation& evaluation, const core::Measure& what) {
  std::vector<float> flat;
  for (const Payload& shard : what.parameters) {
    const auto part = floats(shard);
    flat.insert(flat.end(), part.begin(), part.end());
  }
  const auto result = evaluation.evaluate(flat);
  if (!result) return {.number = what.number, .error = to_string(result.error())};
  if (const double accuracy = result->accuracy.value_or(0); !(accuracy >= 0 && accuracy <= 1)) {
    return {.number = what.number,
            .error = cat("expected an accuracy from 0 to 1, got ", accuracy)};
  }
  // The coordinator would refuse such a message, and get it again and again.
  const std::string_view problem =
      protocol::validate(protocol::Evaluated{.recall = result->recall});
  if (!problem.empty()) return {.number = what.number, .error = cat("the model reports ", problem)};
  return {.number = what.number,
          .accuracy = result->accuracy,
          .loss = result->loss,
          .recall = result->recall};
}

// Only one worker of a run needs its initial values, and usually only once.
Payload kept_in_file(std::span<const std::byte> bytes, BufferPool& pool) {
  const std::unique_ptr<Draft> draft = pool.file_draft(bytes.size());
  draft->append(bytes);
  return draft->finish();
}

}  // namespace

Driver::Driver(net::EventLoop& loop, net::TransportOptions options, BufferPool& pool,
               Effects effects)
    : loop_(loop),
      pool_(pool),
      effects_(std::move(effects)),
      transport_(loop, std::move(options), pool, handlers()) {
  if (effects_.trainer != nullptr) {
    std::vector<float> parameters(effects_.trainer->info().parameter_count());
    effects_.trainer->initial_parameters(parameters);
    initial_ = kept_in_file(std::as_bytes(std::span(parameters)), pool);
    if (const Payload state = std::exchange(effects_.optimizer, nullptr)) {
      initial_state_ = kept_in_file(state->bytes(), pool);
    }
  }
  if (effects_.trainer != nullptr || effects_.evaluation != nullptr) compute_.emplace();
  if (effects_.save) files_.emplace();
  if (effects_.recorder == nullptr) return;
  every(kFlushFiles, [this] { warn(effects_.recorder->flush()); });
}

Driver::~Driver() = default;

net::Handlers Driver::handlers() {
  return {
      .on_message =
          [this](NodeId from, protocol::Message message, Payload payload, Duration arrival) {
            feed(core::Received{from, std::move(message), std::move(payload), arrival});
          },
      .on_up = [this](NodeId peer) { feed(core::PeerUp{peer}); },
      .on_down =
          [this](NodeId peer, const std::string& why, bool refused) {
            feed(core::PeerDown{peer, why, refused});
            // The role would send a server the same message for ever. The coordinator counts the
            // refusals of workers.
            if (!refused || peer.role != Role::Server) return;
            if (std::exchange(refusals_[peer], why) == why)
              feed(core::StopRequested{ExitCode::Failed, why});
          },
      .on_log =
          [this](net::LogLevel level, const std::string& text) {
            // Both enums have the same values.
            effects_.log({static_cast<core::Level>(level), text});
          },
  };
}

void Driver::every(Duration interval, std::function<void()> task) {
  periodic_.push_back({interval, std::move(task)});
}

void Driver::tick_on_loop(std::size_t periodic) {
  loop_.set_timer_on_loop(kFirstPeriodic + static_cast<std::uint32_t>(periodic),
                          loop_.now() + periodic_[periodic].interval, [this, periodic] {
                            periodic_[periodic].task();
                            if (!stopped_ || saving_ > 0) tick_on_loop(periodic);
                          });
}

core::Stop Driver::run(StepFunction step) {
  step_ = std::move(step);
  for (std::size_t i = 0; i < periodic_.size(); ++i) tick_on_loop(i);
  feed(core::Started{});
  loop_.run();
  core::Stop stop = stopped_.value_or(core::Stop{ExitCode::Bug, "the loop ended before the role"});
  stop.run_exit_code = run_exit_code_;
  return stop;
}

void Driver::post(core::Input input) {
  auto shared = std::make_shared<core::Input>(std::move(input));
  // A stopped loop refuses this, and then nobody waits for it.
  (void)loop_.post([this, shared] { feed(std::move(*shared)); });
}

void Driver::feed(core::Input input) {
  inputs_.push_back(std::move(input));
  if (std::exchange(feeding_, true)) return;
  while (!inputs_.empty()) {
    const core::Input next = std::move(inputs_.front());
    inputs_.pop_front();
    if (!stopped_) take(next);
  }
  feeding_ = false;
}

void Driver::note_end_of_run(const core::Input& input) {
  if (const auto* stop = std::get_if<core::StopRequested>(&input); stop && stop->run_exit_code) {
    run_exit_code_ = stop->run_exit_code;
  }
  const auto* received = std::get_if<core::Received>(&input);
  if (received == nullptr || received->from != kCoordinator) return;
  if (const auto* finish = std::get_if<protocol::Finish>(&received->message)) {
    run_exit_code_ = finish->exit_code;
  }
}

void Driver::take(const core::Input& input) {
  note_end_of_run(input);
  const Time now = loop_.now();
  for (core::Output& output : step_(now, input)) {
    std::visit([this](auto& what) { carry_out(std::move(what)); }, output);
  }
}

// ---- outputs ----

void Driver::carry_out(core::Send&& send) {
  transport_.send(send.to, send.message, std::move(send.payload));
}

void Driver::carry_out(core::Connect&& connect) {
  if (const auto status = transport_.connect(connect.node, connect.address); !status) {
    effects_.log({core::Level::Error, to_string(status.error())});
  }
}

void Driver::carry_out(core::Disconnect&& disconnect) { transport_.disconnect(disconnect.node); }

void Driver::carry_out(core::SetTimer&& timer) {
  loop_.set_timer_on_loop(static_cast<std::uint32_t>(timer.id), timer.at,
                          [this, id = timer.id] { feed(core::TimerFired{id}); });
}

void Driver::carry_out(core::Compute&& compute) {
  computing_ = compute.step;
  compute.send_ahead = [this](std::uint32_t shard, Payload payload, std::size_t offset) {
    (void)loop_.post([=, this] { transport_.send_ahead(server_node(shard), payload, offset); });
  };
  cancelled_ = std::make_shared<std::atomic<bool>>(false);
  compute_->submit([this, job = std::move(compute), cancelled = cancelled_] {
    post(parameter_server::carry_out(job, *effects_.trainer, *cancelled));
  });
}

void Driver::carry_out(core::ComputeMore&& more) {
  compute_->submit([this, job = std::move(more)] { post(parameter_server::carry_out(job)); });
}

void Driver::carry_out(core::Encode&& encode) {
  if (!encoder_) encoder_.emplace();
  encoder_->submit([this, job = std::move(encode)] { post(job.run()); });
}

void Driver::carry_out(core::Decode&& decode) {
  if (!compute_) compute_.emplace();
  compute_->submit([this, job = std::move(decode)] {
    job.run();
    post(core::TimerFired{core::TimerId::Wake});
  });
}

void Driver::carry_out(core::Cancel&& cancel) {
  if (cancelled_ && computing_ == cancel.step) *cancelled_ = true;
}

void Driver::carry_out(core::Measure&& what) {
  compute_->submit([this, job = std::move(what)] { post(measure(*effects_.evaluation, job)); });
}

void Driver::carry_out(core::MakeInitial&& initial) {
  const std::size_t size = floats(initial_).size();
  if (size == 0) return;
  std::size_t room = 0;
  for (const MutablePayload& shard : initial.parameters) room += floats(shard).size();
  const std::size_t vectors = room / size - 1;
  std::size_t begin = 0;
  for (const MutablePayload& shard : initial.parameters) {
    const std::span<float> part = floats(shard);
    const std::size_t count = part.size() / (1 + vectors);
    read_floats(initial_, begin, part.first(count));
    std::ranges::fill(part.subspan(count), 0.0F);
    for (std::size_t v = 0; v < vectors && initial_state_; ++v)
      read_floats(initial_state_, v * size + begin, part.subspan((1 + v) * count, count));
    begin += count;
  }
}

void Driver::carry_out(core::Log&& log) { effects_.log(log); }

void Driver::carry_out(core::Record&& record) {
  if (effects_.recorder != nullptr) effects_.recorder->add(record);
}

// Another thread writes the checkpoint, so that the run does not wait for a large model.
void Driver::carry_out(core::Save&& save) {
  const bool is_best = save.when == core::Save::When::Best;
  if (!effects_.save) return feed(core::Saved{.is_best = is_best});
  ++saving_;
  files_->submit([this, is_best, what = std::move(save)] {
    const bool is_last = what.is_last();
    const bool needs_hash = is_last && lockstep::holds_replica(what.checkpoint);
    const std::string sha256 = needs_hash ? sha256_of(what.checkpoint) : "";
    Status saved = what.needs_check ? core::check_finite(what.checkpoint) : Status{};
    const bool has_diverged = !saved;
    try {
      if (saved) saved = effects_.save(what);
    } catch (const std::bad_alloc&) {
      saved = fail(Code::Refused, "the machine has no memory left to write the model");
    }
    (void)loop_.post([this, saved, is_last, is_best, has_diverged, sha256] {
      --saving_;
      if (is_last) saved_ = saved;
      feed(core::Saved{saved ? "" : to_string(saved.error()), sha256, is_best, has_diverged});
      stop_if_saved();
    });
  });
}

void Driver::carry_out(core::Stop&& stop) {
  stopped_ = std::move(stop);
  if (effects_.recorder != nullptr) warn(effects_.recorder->flush());
  stop_if_saved();
}

void Driver::warn(const std::string& trouble) {
  if (!trouble.empty()) effects_.log({core::Level::Warning, trouble});
}

void Driver::stop_if_saved() {
  if (!stopped_ || saving_ > 0) return;
  if (!saved_ && stopped_->exit_code == ExitCode::Ok) {
    stopped_ = {ExitCode::Refused, to_string(saved_.error())};
  }
  transport_.flush(kFlush, [this] { loop_.stop(); });
}

}  // namespace paceline::runtime
