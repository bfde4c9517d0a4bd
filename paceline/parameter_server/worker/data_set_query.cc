#include "paceline/parameter_server/worker/data_set_query.h"

#include "paceline/base/text.h"

namespace paceline::parameter_server {
namespace {

constexpr Duration kRepeatQuery = std::chrono::seconds(1);

}  // namespace

core::Outputs DataSetQuery::step(Time now, const core::Input& input, core::Outputs outputs) {
  out_.begin(now, outputs);
  if (std::holds_alternative<core::Started>(input)) {
    deadline_ = now + timeout_;
    out_.emit(core::Connect{kCoordinator, coordinator_});
    tick();
  } else if (std::holds_alternative<core::TimerFired>(input)) {
    tick();
  } else if (std::holds_alternative<core::PeerUp>(input)) {
    is_linked_ = true;
    out_.send(kCoordinator, own_);
  } else if (std::holds_alternative<core::PeerDown>(input)) {
    is_linked_ = false;
  } else if (const auto* received = std::get_if<core::Received>(&input)) {
    take(received->message);
  } else if (const auto* request = std::get_if<core::StopRequested>(&input)) {
    out_.emit(core::Stop{request->exit_code, request->why});
  }
  return outputs;
}

void DataSetQuery::take(const protocol::Message& message) {
  if (const auto* set = std::get_if<protocol::DataSet>(&message)) {
    answer_ = *set;
  } else if (const auto* expelled = std::get_if<protocol::Expelled>(&message)) {
    if (expelled->incarnation == 0) answer_ = invalid(expelled->why);
  } else if (const auto* finish = std::get_if<protocol::Finish>(&message)) {
    out_.emit(core::Stop{ExitCode::Ok, finish->why});
  }
  if (answer_) out_.emit(core::Stop{ExitCode::Ok, "the run has answered"});
}

void DataSetQuery::tick() {
  if (out_.now() >= deadline_) {
    return out_.emit(
        core::Stop{ExitCode::Failed,
                   cat("the run has not named its training set within ", seconds_text(timeout_))});
  }
  if (is_linked_) out_.send(kCoordinator, own_);
  out_.emit(core::SetTimer{core::TimerId::Tick, out_.now() + kRepeatQuery});
}

}  // namespace paceline::parameter_server
