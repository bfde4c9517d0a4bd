// The parts of lockstep::Worker in paceline/lockstep/worker explain these methods.

#include "paceline/monitoring/report/summary.h"
#include "paceline/os/spill.h"
#include "paceline/python_bridge/lockstep_worker.h"
#include "python/worker/module.h"
#include "python/worker/records.h"
#include "python/worker/tensor_list.h"

namespace paceline::python {
namespace {

using lockstep::Action;
using lockstep::BaseRole;
using lockstep::MergeTask;
using lockstep::Outcome;
using lockstep::Worker;
using python_bridge::LockstepWorker;
using runtime::Watchdog;
using Effect = protocol::Finding::Effect;
using LockstepClass = nb::class_<LockstepWorker>;

// The result has memory from the worker's pool, so the worker must outlive it.
const nb::keep_alive<0, 1> kKeepsWorker;

// The last assignment, and where the worker and the run are now.
struct Position : lockstep::Assignment {
  std::uint64_t invitation = 0;
  std::uint64_t next_step = 0;
  std::uint64_t run_epoch = 0;  // It is 2^63 when the training is over.
};

// The script's thread works on this copy without the worker's mutex.
struct OpenMerge : MergeTask {
  std::uint32_t depth = 0;
  std::vector<lockstep::DeltaReader> readers = {};
};

void bind_enums(nb::module_& module) {
  nb::enum_<Action>(module, "Action")
      .value("WAIT", Action::Wait)
      .value("TRAIN", Action::Train)
      .value("RETURN", Action::Return)
      .value("BEHIND", Action::Behind)
      .value("MERGE", Action::Merge)
      .value("SNAPSHOT", Action::Snapshot)
      .value("RESTORE", Action::Restore)
      .value("OVER", Action::Over)
      .value("AUDIT", Action::Audit)
      .value("BRIEF_SNAPSHOT", Action::BriefSnapshot)
      .value("RESULT_SNAPSHOT", Action::ResultSnapshot)
      .value("CALIBRATE", Action::Calibrate);
  nb::enum_<Outcome>(module, "Outcome")
      .value("WAIT", Outcome::Wait)
      .value("MEAN", Outcome::Mean)
      .value("FAILED", Outcome::Failed)
      .value("RESEND", Outcome::Resend);
  nb::enum_<MergeTask::Kind>(module, "MergeKind")
      .value("ADOPT_ORIGIN", MergeTask::Kind::AdoptOrigin)
      .value("ADOPT", MergeTask::Kind::Adopt)
      .value("MERGE", MergeTask::Kind::Merge)
      .value("MOVE_BASE", MergeTask::Kind::MoveBase)
      .value("LOAD_BASE", MergeTask::Kind::LoadBase);
  nb::enum_<BaseRole>(module, "BaseRole", nb::is_arithmetic(),
                      "The part of the base in a snapshot or a restore.")
      .value("NONE", BaseRole::None)
      .value("SOURCE", BaseRole::Source)
      .value("TARGET", BaseRole::Target);
  nb::enum_<protocol::AuditResult>(module, "AuditResult", nb::is_arithmetic(),
                                   "How the gradient of a batch follows from those of its parts.")
      .value("NONE", protocol::AuditResult::None)
      .value("UNDECIDED", protocol::AuditResult::Undecided)
      .value("MEAN", protocol::AuditResult::Mean)
      .value("CLOSE", protocol::AuditResult::Close)
      .value("SUM", protocol::AuditResult::Sum)
      .value("DIFFERS", protocol::AuditResult::Differs)
      .value("VARIES", protocol::AuditResult::Varies);
  nb::enum_<protocol::Certainty>(module, "Certainty", nb::is_arithmetic())
      .value("NONE", protocol::Certainty::None)
      .value("COUNTED", protocol::Certainty::Counted)
      .value("KNOWN", protocol::Certainty::Known);
  nb::enum_<Effect>(module, "Effect", nb::is_arithmetic(), "What a finding means for the run.")
      .value("NOTE", Effect::Note, "The run shows the text once.")
      .value("WAITS", Effect::Waits,
             "The run waits for late workers, and shows the text when it first does so.")
      .value("DIFFERENCE", Effect::Difference, "The result is not that of the script alone.")
      .value("MULTIPLE", Effect::Multiple, "A part must be a multiple of `number` positions.")
      .value("NO_MERGES", Effect::NoMerges, "Merges would harm the script.")
      .value("UNCHECKED", Effect::Unchecked,
             "The result may differ from that of the script alone, and no check can tell.")
      .value("SLICED", Effect::Sliced,
             "The worker has trained a slice of a batch. `number` is that step's `AuditResult`.")
      .value("EACH_BATCH", Effect::EachBatch, "The script needs `PartRule.exchanges_each_batch`.")
      .value("MIN_PART", Effect::MinPart, "A part must have at least `number` positions.")
      .value("NO_SERVERS", Effect::NoServers, "The parameter server would refuse the script.");
}

void bind_position(nb::module_& module) {
  nb::class_<Position>(module, "Position",
                       "The last assignment, and where the worker and the run are now.")
      .def_ro("step", &Position::step)
      .def_prop_ro(
          "mode",
          [](const Position& self) { return std::string(monitoring::to_string(self.mode)); },
          nb::sig("def mode(self) -> typing.Literal['alone', 'synchronous', 'local']"))
      .def_prop_ro(
          "parts",
          [](const Position& self) {
            std::vector<std::pair<std::uint64_t, std::uint64_t>> parts;
            for (const auto& [begin, count] : self.parts) parts.emplace_back(begin, begin + count);
            return parts;
          },
          "Begin and end of each range of positions.")
      .def_ro("is_extra", &Position::is_extra)
      .def_ro("checks_norm", &Position::checks_norm)
      .def_ro("is_compared", &Position::is_compared)
      .def_ro("is_replay", &Position::is_replay)
      .def_ro("has_scaler", &Position::has_scaler)
      .def_ro("rule", &Position::rule)
      .def_ro("audit", &Position::audit)
      .def_ro("group", &Position::group)
      .def_ro("invitation", &Position::invitation)
      .def_ro("next_step", &Position::next_step)
      .def_ro("run_epoch", &Position::run_epoch);
}

void bind_open_merge(nb::module_& module) {
  nb::class_<OpenMerge>(module, "OpenMerge", "A `MergeTask` with the streams of its messages.")
      .def_ro("kind", &OpenMerge::kind)
      .def_ro("depth", &OpenMerge::depth)
      .def_prop_ro("terms",
                   [](const OpenMerge& self) {
                     std::vector<std::tuple<std::uint32_t, float, float>> terms;
                     for (const auto& [delta, to_base, to_weights] : self.terms)
                       terms.emplace_back(delta->groups, to_base, to_weights);
                     return terms;
                   })
      .def_prop_ro("groups",
                   [](const OpenMerge& self) {
                     return self.out ? std::optional(self.out->delta().groups) : std::nullopt;
                   })
      .def(
          "read_term",
          [](OpenMerge& self, std::size_t term, const Bytes& message) {
            self.readers.at(term).read(bytes_in(message));
          },
          "term"_a, "message"_a, kNoGil)
      .def(
          "write_change",
          [](OpenMerge& self, const Bytes& message) {
            if (!self.out) throw nb::value_error("this merge makes no message");
            try {
              self.out->write(bytes_in(message));
            } catch (const std::bad_alloc&) {
              throw NoMemory("the machine has no memory for the message of a merge");
            }
          },
          "message"_a, kNoGil);
}

// The script asks what to do next.
void bind_loop(LockstepClass& type) {
  type.def(
          "next",
          [](LockstepWorker& self, std::uint64_t epoch, std::uint64_t until,
             std::uint64_t sync_step) {
            const auto ask = [&](Worker& worker) {
              return worker.loop().next(epoch, until, sync_step);
            };
            return self.go_on(self.await(Action::Over, ask));
          },
          "epoch"_a, "until"_a, "sync_step"_a, kWaits)
      .def(
          "flush",
          [](LockstepWorker& self) {
            return self.await(Action::Over, [](Worker& worker) { return worker.loop().flush(); });
          },
          kWaits)
      .def(
          "linger",
          [](LockstepWorker& self, bool is_valid) {
            const Watchdog::Scope alive(Watchdog::Kind::Computing);
            if (runtime::is_main_script() == true) return self.go_on(Action::Return);
            return self.await(Action::Over,
                              [&](Worker& worker) { return worker.loop().linger(is_valid); });
          },
          "is_valid"_a, kNoGil)
      .def("finish", &LockstepWorker::finish, "is_valid"_a, "has_failed"_a, kNoGil)
      .def(
          "position",
          [](LockstepWorker& self) {
            return self.get([](Worker& worker) {
              const auto& script = worker.script();
              return Position{script.assignment, script.group.id, script.position.step,
                              worker.loop().run_epoch()};
            });
          },
          kNoGil)
      .def("drain", &LockstepWorker::drain, kNoGil,
           "Leaves the run after the present step. Any thread may call this.")
      .def("ending", &LockstepWorker::ending, kNoGil, "Call it after `Action.OVER`.")
      .def("leave", &LockstepWorker::leave, kNoGil);
}

std::span<float> vector_of(LockstepWorker& self) {
  return self.get([](Worker& worker) { return worker.script().vector; });
}

std::pair<Outcome, double> await_mean(LockstepWorker& self, double seconds) {
  double weight = 0;
  const auto ask = [&](Worker& worker) {
    const Outcome outcome = worker.loop().await_mean();
    if (outcome != Outcome::Mean) return outcome;
    weight = worker.script().commit.weight;
    self.count_overhead(worker);
    return outcome;
  };
  const Outcome outcome = self.await(Outcome::Failed, ask, from_seconds(seconds));
  return {outcome, weight};
}

std::pair<bool, std::size_t> await_arrival(LockstepWorker& self, std::size_t known,
                                           double seconds) {
  std::size_t offset = known;
  const auto ask = [&](Worker& worker) {
    auto* const step = worker.rounds().gradient_step();
    if (step == nullptr) return Outcome::Failed;
    offset = step->arrived();
    if (step->has_outcome()) return Outcome::Failed;
    return offset == known ? Outcome::Wait : Outcome::Mean;
  };
  const bool is_over = self.await(Outcome::Failed, ask, from_seconds(seconds)) == Outcome::Failed;
  return {is_over, offset};
}

// The offsets of `tensors` count from the model's first float, and those of the result from the
// vector's. Raises ValueError if a tensor does not fit.
std::vector<lockstep::TensorView> in_vector(LockstepWorker& self, const TensorList& tensors) {
  const std::span<float> model = self.get([](Worker& worker) { return worker.script().model(); });
  if (!processing::fits(tensors.views(), {&model, 1}))
    throw nb::value_error("a tensor exceeds the vector");
  const std::size_t header = vector_of(self).size() - model.size();
  std::vector<lockstep::TensorView> views(tensors.views().begin(), tensors.views().end());
  for (lockstep::TensorView& view : views) view.offset += header;
  return views;
}

void lend(LockstepWorker& self, const TensorList& tensors, float factor) {
  const std::vector<lockstep::TensorView> views = in_vector(self, tensors);
  self.use_exchange([&](auto& step) { step.load(views, factor); });
}

// Only the script's calls change the mean. So the copy needs no lock, and other means can arrive.
void read_mean(LockstepWorker& self, const TensorList& tensors, float factor) {
  const lockstep::Gradient* mean = nullptr;
  self.use_exchange([&](auto& step) { mean = &step.mean(); });
  if (mean != nullptr) mean->store(in_vector(self, tensors), factor);
}

// The script exchanges a gradient, and ends its step.
void bind_step(LockstepClass& type) {
  type.def(
          "vector", [](LockstepWorker& self) { return tensor_over(vector_of(self)); },
          nb::rv_policy::reference_internal, nb::sig("def vector(self) -> torch.Tensor"),
          "Returns a view of `Exchange.vector`. It is valid until the next phase.")
      .def(
          "discard_vector",
          [](LockstepWorker& self) { os::discard(std::as_writable_bytes(vector_of(self))); },
          kNoGil, "Frees the vector's memory until the next synchronous step.")
      .def("lend", &lend, "tensors"_a, "factor"_a, kNoGil,
           "Works like `TensorList.gather`. The caller keeps the tensors until the exchange ends.")
      .def(
          "set_flags",
          [](LockstepWorker& self, const protocol::StepFlags& flags) {
            self.use_exchange([&](auto& step) { step.set_flags(flags); });
          },
          "flags"_a, kNoGil)
      .def("ready", &LockstepWorker::ready, "offset"_a, "weight"_a, kWaits)
      .def(
          "has_outcome",
          [](LockstepWorker& self) {
            bool has_outcome = true;
            self.use_exchange([&](auto& step) { has_outcome = step.has_outcome(); });
            return has_outcome;
          },
          kNoGil, "Any thread may call this.")
      .def("await_mean", &await_mean, "seconds"_a, kWaits,
           "Also returns the sum of the weights, with `Outcome.MEAN`.")
      .def("await_arrival", &await_arrival, "known"_a, "seconds"_a, kWaits,
           "Waits until the means begin at another offset than `known`. Returns whether the "
           "exchange has an outcome, and that offset.")
      .def("read_mean", &read_mean, "tensors"_a, "factor"_a, kNoGil,
           "Works like `TensorList.scatter`.")
      .def(
          "withdraw_mean",
          [](LockstepWorker& self) { self.use_exchange([](auto& step) { step.withdraw_mean(); }); },
          kNoGil)
      .def(
          "reduced_flags",
          [](LockstepWorker& self) {
            return self.get([](Worker& worker) { return worker.script().commit.reduced_flags; });
          },
          kNoGil)
      .def(
          "may_apply",
          [](LockstepWorker& self, double norm) {
            bool may_apply = true;
            self.use([&](Worker& worker) {
              auto* const step = worker.rounds().step();
              may_apply = step && step->may_apply(norm);
            });
            return may_apply;
          },
          "norm"_a, kNoGil)
      .def(
          "forbid_abort",
          [](LockstepWorker& self) {
            self.use([](Worker& worker) {
              if (auto* step = worker.rounds().step()) step->forbid_abort();
            });
          },
          kNoGil)
      .def(
          "count_overhead",
          [](LockstepWorker& self, double seconds) {
            self.use(
                [&](Worker& worker) { worker.rounds().count_overhead(from_seconds(seconds)); });
          },
          "seconds"_a, kNoGil)
      .def("end_step", &LockstepWorker::end_step, "sample"_a, kWaits)
      .def("abort_step", &LockstepWorker::abort_step, kNoGil);
}

OpenMerge begin_merge(Worker& worker) {
  const lockstep::ScriptState& script = worker.script();
  OpenMerge merge{script.merger.task(), script.layout.shape().depth};
  for (const MergeTask::Term& term : merge.terms)
    merge.readers.emplace_back(*term.delta, script.layout);
  return merge;
}

// The run asks for a merge, a snapshot or a restore.
void bind_replica(LockstepClass& type) {
  type.def(
          "begin_merge", [](LockstepWorker& self) { return self.get(&begin_merge); }, kNoGil,
          kKeepsWorker)
      .def(
          "end_merge",
          [](LockstepWorker& self, double base_norm, std::uint64_t hash,
             std::uint64_t optimizer_hash) {
            self.use(
                [&](Worker& worker) { worker.loop().end_task(base_norm, hash, optimizer_hash); });
          },
          "base_norm"_a, "hash"_a, "optimizer_hash"_a, kNoGil)
      .def(
          "base_role",
          [](LockstepWorker& self) {
            return self.get([](Worker& worker) { return worker.script().base_role; });
          },
          kNoGil)
      .def(
          "restoring_weights",
          [](LockstepWorker& self) {
            return buffer_of(
                self.get([](Worker& worker) { return worker.loop().restoring().model; }));
          },
          kNoGil, kKeepsWorker)
      .def(
          "restoring_state",
          [](LockstepWorker& self) {
            return buffer_of(
                self.get([](Worker& worker) { return worker.loop().restoring().state; }));
          },
          kNoGil, kKeepsWorker)
      .def(
          "done",
          [](LockstepWorker& self, const StateBuffer* weights, const StateBuffer* state,
             std::uint64_t essential_bytes, bool is_base) {
            self.use([&](Worker& worker) {
              worker.loop().done(
                  {{}, payload_in(weights), payload_in(state), essential_bytes, is_base});
            });
          },
          "weights"_a = nb::none(), "state"_a = nb::none(), "essential_bytes"_a = 0,
          "is_base"_a = false, kNoGil, "Ends a snapshot, or without arguments a restore.");
}

// The script sends messages to the coordinator and to other workers.
void bind_messages(LockstepClass& type) {
  type.def(
          "report",
          [](LockstepWorker& self, Effect effect, const std::string& kind, const std::string& text,
             std::uint64_t number) {
            self.use([&](Worker& worker) {
              worker.link().add_finding({effect, kind, text, number});
            });
          },
          "effect"_a, "kind"_a, "text"_a, "number"_a, kNoGil)
      .def("send_sketch", &LockstepWorker::answer_task<protocol::Sketch>, "sketch"_a, kNoGil)
      .def(
          "send_calibrated",
          [](LockstepWorker& self, std::uint32_t task, std::uint64_t nanoseconds) {
            self.answer_task(protocol::Calibrated{task, nanoseconds});
          },
          "task"_a, "nanoseconds"_a, kNoGil)
      .def(
          "share_decisions",
          [](LockstepWorker& self, const StateBuffer& decisions) {
            self.use([&](Worker& worker) { worker.link().share_decisions(decisions.payload); });
          },
          "decisions"_a, kNoGil)
      .def(
          "take_decisions",
          [](LockstepWorker& self) {
            return buffer_of(
                self.get([](Worker& worker) { return worker.link().take_decisions(); }));
          },
          kNoGil, kKeepsWorker)
      .def(
          "send_evaluation",
          [](LockstepWorker& self, const StateBuffer& message) {
            self.use([&](Worker& worker) {
              worker.link().send(protocol::SharedEvaluation{}, message.payload);
            });
          },
          "message"_a, kNoGil, "Its arrival ends a wait of the receiver, with `WAIT`.")
      .def(
          "take_evaluation",
          [](LockstepWorker& self) {
            return buffer_of(
                self.get([](Worker& worker) { return worker.link().take_evaluation(); }));
          },
          kNoGil, kKeepsWorker);
}

// The script all-reduces its gradients in a process group. Any thread may call the last four.
void bind_collectives(LockstepClass& type) {
  type.def(
          "begin_collective",
          [](LockstepWorker& self) {
            bool has_begun = false;
            self.use_exchange([&](auto& step) { has_begun = step.begin_collective(); });
            return has_begun;
          },
          kNoGil)
      .def("offer", &LockstepWorker::offer, "weight"_a, "norm"_a, kWaits)
      .def(
          "gathered",
          [](LockstepWorker& self) { self.use_exchange([](auto& step) { step.gathered(); }); },
          kNoGil)
      .def(
          "invitation",
          [](LockstepWorker& self) {
            return self.get([&](Worker& worker) {
              const auto& script = worker.script();
              const bool has_store = script.store.id == script.group.id;
              return GroupInvitation{script.group,
                                     has_store ? script.store : protocol::GroupStore{},
                                     self.may_spread()};
            });
          },
          kNoGil)
      .def(
          "group_store",
          [](LockstepWorker& self, std::uint64_t id, const std::string& host, std::uint32_t port) {
            const protocol::GroupStore store{id, {host}, port};
            self.use([&](Worker& worker) { worker.link().send(store); });
          },
          "id"_a, "host"_a, "port"_a, kNoGil)
      .def(
          "group_formed",
          [](LockstepWorker& self, std::uint64_t id) {
            self.use([&](Worker& worker) { worker.link().send(protocol::GroupFormed{id}); });
          },
          "id"_a, kNoGil)
      .def(
          "group_failed",
          [](LockstepWorker& self, std::uint64_t id, const nb::bytes& problem) {
            const protocol::GroupFailed failed{id, string_of(problem)};
            const ReleasedGil released;
            self.use([&](Worker& worker) { worker.link().send(failed); });
          },
          "id"_a, "problem"_a);
}

}  // namespace

void bind_lockstep(nb::module_& module) {
  bind_enums(module);
  bind_position(module);
  bind_open_merge(module);
  LockstepClass type(
      module, "LockstepWorker",
      "A worker in lockstep. A method that may answer `WAIT` blocks for up to 100 ms first.");
  type.def_static(
          "join",
          [](const std::string& description) {
            return *without_gil([&] { return LockstepWorker::join(description); });
          },
          "description"_a)
      .def(
          "begin_phase",
          [](LockstepWorker& self, const std::string& description) {
            without_gil([&] { return self.begin_phase(description); });
          },
          "description"_a);
  bind_loop(type);
  bind_step(type);
  bind_replica(type);
  bind_messages(type);
  bind_collectives(type);
}

}  // namespace paceline::python
