#include "paceline/parameter_server/worker/evaluator.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::parameter_server {
namespace {

constexpr Duration kEvaluatorTick = std::chrono::milliseconds(500);

// Returns null if there are no shards.
Payload join_shards(const std::vector<Payload>& shards) {
  std::size_t size = 0;
  for (const Payload& shard : shards) size += size_of(shard);
  if (size == 0) return nullptr;
  const std::unique_ptr<Draft> whole = make_memory_draft(size);
  for (const Payload& shard : shards) whole->append(shard->bytes());
  return whole->finish();
}

}  // namespace

Evaluator::Evaluator(EvaluatorOptions options) : options_(std::move(options)) {}

core::Outputs Evaluator::step(Time now, const core::Input& input, core::Outputs outputs) {
  out_.begin(now, outputs);
  if (!stopped_) std::visit([this](const auto& what) { on(what); }, input);
  return outputs;
}

void Evaluator::stop(ExitCode exit_code, const std::string& why) {
  if (exit_code != ExitCode::Ok && coordinator_up_) {
    out_.send(kCoordinator, protocol::Failed{exit_code, why});
  }
  out_.emit(core::Stop{exit_code, why});
  stopped_ = true;
}

void Evaluator::on(const core::Started&) {
  out_.emit(core::Connect{kCoordinator, options_.coordinator});
  out_.emit(core::SetTimer{core::TimerId::Tick, out_.now() + kEvaluatorTick});
}

void Evaluator::join() {
  asked_ = out_.now();
  out_.send(kCoordinator,
            protocol::Join{options_.process_id, attempt_, options_.parameter_count, 0});
}

void Evaluator::on(const core::PeerUp& up) {
  if (up.node.role == Role::Server && up.node.index < shards_.size()) {
    for (const Task& task : tasks_) {  // Parameters that were sent without a link are lost.
      if (!task.parameters[up.node.index]) out_.send(up.node, protocol::Pull{0, task.what.number});
    }
  }
  if (up.node != kCoordinator) return;
  coordinator_up_ = true;
  ++attempt_;
  join();
}

void Evaluator::on(const core::PeerDown& down) {
  if (down.node == kCoordinator) coordinator_up_ = false;
}

void Evaluator::take(NodeId from, const protocol::Welcome& welcome) {
  std::vector<protocol::Shard> shards = welcome.shards;
  std::ranges::sort(shards, {}, &protocol::Shard::server);
  if (from != kCoordinator || shards == shards_) return;
  for (std::size_t s = shards.size(); s < shards_.size(); ++s) {
    out_.emit(core::Disconnect{server_node(static_cast<std::uint32_t>(s))});
  }
  shards_ = std::move(shards);  // Other shards mean new servers.
  tasks_.clear();
  early_.clear();
  for (std::uint32_t s = 0; s < shards_.size(); ++s) {
    if (shards_[s].server != s)
      return stop(ExitCode::Bug, "the coordinator's shards are not in order");
    out_.emit(core::Connect{server_node(s), shards_[s].address});
  }
}

void Evaluator::take(NodeId from, const protocol::Expelled& expelled) {
  if (from == kCoordinator && expelled.incarnation == 0) stop(ExitCode::Failed, expelled.why);
}

void Evaluator::take(NodeId from, const protocol::Evaluate& evaluate) {
  if (from != kCoordinator || shards_.empty()) return;
  if (evaluate.skip_older) {
    skipped_ = std::max(skipped_, evaluate.number);
    std::erase_if(tasks_, [&](const Task& task) { return task.what.number < skipped_; });
  }
  if (evaluate.number < skipped_) return;
  if (answer_ && answer_->number == evaluate.number)
    return out_.send(kCoordinator, *answer_, answer_weights_);
  if (answer_ && answer_->number > evaluate.number) return;
  if (measuring_ && measuring_->number == evaluate.number) return;
  const bool known = std::ranges::any_of(
      tasks_, [&](const Task& task) { return task.what.number == evaluate.number; });
  if (known || tasks_.size() >= kMaxWaiting) return;
  const auto behind = std::ranges::find_if(
      tasks_, [&](const Task& other) { return other.what.number > evaluate.number; });
  tasks_.insert(behind, {evaluate, std::vector<Payload>(shards_.size())});
  for (const Early& early : std::exchange(early_, {})) {
    take(early.from, early.parameters, early.payload);
  }
}

void Evaluator::take(NodeId from, const protocol::Parameters& parameters, const Payload& payload) {
  if (from.role != Role::Server || from.index >= shards_.size()) return;
  if (size_of(payload) != shards_[from.index].count * sizeof(float)) return;
  const auto task =
      std::ranges::find(tasks_, parameters.step, [](const Task& each) { return each.what.number; });
  if (task != tasks_.end() && parameters.version == task->what.version) {
    task->parameters[from.index] = payload;
    return measure_next();
  }
  if (task != tasks_.end()) {  // The model has moved while the link was down.
    tasks_.erase(task);
    return out_.send(kCoordinator, protocol::Evaluated{parameters.step, parameters.version});
  }
  if (answer_ && answer_->number >= parameters.step) return;
  if (measuring_ && measuring_->number >= parameters.step) return;
  if (early_.size() >= kMaxWaiting * shards_.size()) early_.erase(early_.begin());
  early_.push_back({from, parameters, payload});
}

void Evaluator::measure_next() {
  if (measuring_) return;
  const auto gathered = std::ranges::find_if(tasks_, [](const Task& task) {
    return std::ranges::all_of(task.parameters, [](const Payload& p) { return p != nullptr; });
  });
  if (gathered == tasks_.end()) return;
  // A link keeps its order: what an earlier task still misses is lost, and was never to be had.
  tasks_.erase(tasks_.begin(), gathered);
  Task& task = tasks_.front();
  measuring_ = task.what;
  if (task.what.wants_weights) measuring_parameters_ = task.parameters;
  out_.emit(core::Measure{task.what.number, std::move(task.parameters)});
  tasks_.pop_front();
}

void Evaluator::on(const core::Measured& measured) {
  if (!measuring_ || measuring_->number != measured.number) return;
  if (!measured.error.empty())
    return stop(ExitCode::Failed, cat("no evaluation: ", measured.error));
  answer_ = protocol::Evaluated{measured.number, measuring_->version, measured.accuracy,
                                measured.loss, measured.recall};
  answer_weights_ = join_shards(std::exchange(measuring_parameters_, {}));
  measuring_.reset();
  out_.send(kCoordinator, *answer_, answer_weights_);
  measure_next();
}

void Evaluator::on(const core::TimerFired& fired) {
  if (fired.id != core::TimerId::Tick) return;
  out_.emit(core::SetTimer{core::TimerId::Tick, out_.now() + kEvaluatorTick});
  if (out_.now() - asked_ < options_.retry || !coordinator_up_) return;
  asked_ = out_.now();
  if (shards_.empty()) return join();
  for (const Task& task : tasks_) {
    for (std::uint32_t s = 0; s < shards_.size(); ++s) {
      if (!task.parameters[s]) out_.send(server_node(s), protocol::Ping{task.what.number});
    }
  }
}

void Evaluator::take(NodeId from, const protocol::Ping& ping) {
  out_.send(from, protocol::Pong{ping.number});
}

// A link keeps its order: what was on its way when we asked is here.
void Evaluator::take(NodeId from, const protocol::Pong& pong) {
  if (from.role != Role::Server || from.index >= shards_.size()) return;
  for (const Task& task : tasks_) {
    if (task.what.number == pong.number && !task.parameters[from.index]) {
      out_.send(from, protocol::Pull{0, pong.number});
    }
  }
}

void Evaluator::take(NodeId from, const protocol::Finish& finish) {
  if (from == kCoordinator) stop(ExitCode::Ok, finish.why);
}

void Evaluator::on(const core::StopRequested& request) { stop(request.exit_code, request.why); }

void Evaluator::on(const core::Received& received) {
  std::visit(
      [&](const auto& message) {
        using M = std::decay_t<decltype(message)>;
        if constexpr (std::is_same_v<M, protocol::Parameters>) {
          take(received.from, message, received.payload);
        } else if constexpr (requires { take(received.from, message); }) {
          take(received.from, message);
        }
      },
      received.message);
}

}  // namespace paceline::parameter_server
