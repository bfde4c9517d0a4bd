#pragma once

#include <limits>
#include <string_view>

#include "paceline/store/run_spec.h"

// This table names each key of the configuration once. run_spec.cc reads, checks and prints by it.
namespace paceline::store {

inline constexpr double kNoLimit = std::numeric_limits<double>::infinity();

// Limits bound a number, each number in a list, or the length of a text.
struct Limits {
  double min = -kNoLimit;
  double max = kNoLimit;
  bool is_above = false;  // The value must exceed `min`.
  bool hold(double value) const { return value <= max && (is_above ? value > min : value >= min); }
};

struct Key {
  std::string_view name;
  std::string_view doc;
  Limits limits = {};
  // An irrelevant key, as beta1 is for sgd, is printed only if it was changed.
  bool is_relevant = true;
};

// Calls visit(key, member) for each key, in the order in which a configuration is printed.
template <typename C, typename Visit>
void each_key(C& config, const Visit& visit) {
  auto& [run, model, data, train, optimizer, sync, code, cluster] = config;
  const bool is_sgd = optimizer.config.name == "sgd";
  const bool is_step = optimizer.schedule.name == optim::ScheduleName::Step;
  constexpr Limits kName{1};
  constexpr Limits kAbove0{0, kNoLimit, true};
  constexpr Limits kSeconds{0, 1e6, true};
  visit(Key{"run.seed", "Seeds the first parameters, the order of the samples and dropout."},
        run.seed);
  visit(Key{"run.dir", "Each run makes its own folder below it.", kName}, run.dir);
  visit(
      Key{"run.save_timeout",
          "Seconds for saving the model of a run that is stopped. A full disk is tried again until "
          "then. The model of a complete run is tried again until it is saved.",
          kSeconds},
      run.save_timeout);
  visit(Key{"run.resume", "A run to go on from, as `paceline runs` names it. `--resume` sets it."},
        run.resume);
  visit(Key{"run.id",
            "For a script: W&B and MLflow know the run by this id, which `--resume` keeps. Empty: "
            "the run draws one."},
        run.id);
  visit(Key{"run.checkpoint_every",
            "Seconds of training between two checkpoints; more if writing one takes long. 0: only "
            "at the "
            "end.",
            {0, 1e9}},
        run.checkpoint_every);
  visit(Key{"run.checkpoint_every_samples",
            "The run also writes a checkpoint each time it has trained this many more samples. For "
            "a script this counts batches. 0: it goes by time alone."},
        run.checkpoint_every_samples);
  visit(Key{"run.checkpoints", "How many checkpoints are kept, the newest ones.", {1, 1e6}},
        run.checkpoints);
  visit(Key{"model.name", "See `paceline models`.", kName}, model.name);
  visit(Key{"model.program",
            "A worker program of your own, with its own model and data; the names of both are then "
            "not looked up. Empty: paceline-worker. `paceline run` sets it for a script."},
        model.program);
  visit(Key{"model.script",
            "The script, without its arguments. `paceline run` and `paceline join` set it.",
            {},
            false},
        model.script);
  visit(Key{"data.name", "The data set; see `paceline datasets`.", kName}, data.name);
  visit(Key{"data.path",
            "Folder of the data set's published files, as they are. Empty: where its package puts "
            "them."},
        data.path);
  visit(Key{"train.samples",
            "Budget of the whole run, over all workers. Set this or `train.epochs`. 0, with a "
            "program "
            "of your own: epoch after epoch, until the run is stopped. For a script this counts "
            "batches, and with split batches the run also finishes the steps that are under way.",
            {0, 1e15}},
        train.samples);
  visit(Key{"train.epochs", "The budget in passes over the training set.", {0, 1e6, true}},
        train.epochs);
  visit(Key{"train.batch_size",
            "Samples per worker and step. With split batches: of all workers together.",
            {1, 1e6}},
        train.batch_size);
  visit(Key{"train.target_accuracy",
            "Share of the test set, such as 0.88. The summary says when it is reached.",
            {0, 1, true}},
        train.target_accuracy);
  visit(Key{"train.stop_at_target", "Ends the run when the target accuracy is reached."},
        train.stop_at_target);
  visit(
      Key{"train.eval_every_samples",
          "Measures test accuracy each time so many more samples are applied. 0: only at the end."},
      train.eval_every_samples);
  visit(Key{"train.evaluate", "Starts an evaluator; without one nothing is measured."},
        train.evaluate);
  visit(Key{"optimizer.name", "sgd, adam or adamw."}, optimizer.config.name);
  visit(Key{"optimizer.lr", "Learning rate.", {0, std::numeric_limits<float>::max(), true}},
        optimizer.lr);
  visit(Key{"optimizer.momentum", "sgd: at least 0, less than 1.", {}, is_sgd},
        optimizer.config.momentum);
  visit(Key{"optimizer.nesterov", "sgd: looks ahead along the momentum.", {}, is_sgd},
        optimizer.config.nesterov);
  visit(Key{"optimizer.weight_decay", "sgd, adam: added to the gradient; adamw: apart from it."},
        optimizer.config.weight_decay);
  visit(Key{"optimizer.beta1", "adam, adamw: decay of the mean.", {}, !is_sgd},
        optimizer.config.beta1);
  visit(Key{"optimizer.beta2", "adam, adamw: decay of the mean square.", {}, !is_sgd},
        optimizer.config.beta2);
  visit(Key{"optimizer.eps", "adam, adamw: added to the root.", {}, !is_sgd}, optimizer.config.eps);
  visit(Key{"optimizer.lr_scale",
            "per_sample: an update of m samples moves with lr m / M, M being the samples that its "
            "superstep was planned to have; per_update: always with lr."},
        optimizer.lr_scale);
  visit(
      Key{"optimizer.momentum_scale",
          "sgd with momentum, when gradients come late. backdated: enters them as if they had "
          "come earlier; staleness: lowers the momentum by what asynchrony gives; samples: makes "
          "momentum count samples; none: no correction. Under bsp all are the same, except for an "
          "update in which a worker has no part.",
          {},
          is_sgd},
      optimizer.momentum_scale);
  visit(Key{"optimizer.schedule.name",
            "constant, step or cosine, of the share of the budget that is applied."},
        optimizer.schedule.name);
  visit(Key{"optimizer.schedule.at", "step: the shares where the rate falls, rising.", {}, is_step},
        optimizer.schedule.at);
  visit(Key{"optimizer.schedule.factor", "step: the rate is multiplied by it there.", kAbove0,
            is_step},
        optimizer.schedule.factor);
  visit(Key{"optimizer.schedule.warmup",
            "Share of the budget over which the rate rises, from a tenth."},
        optimizer.schedule.warmup);
  visit(Key{"sync.policy", "When a worker may go on; see `paceline policies`."}, sync.policy);
  visit(Key{"sync.split_batches",
            "on: the workers divide each batch among them. off: each worker takes whole batches "
            "under sync.policy. auto: the run of a script chooses. If the command line names a "
            "policy, auto means off."},
        sync.split_batches);
  visit(
      Key{"sync.local_steps",
          "Steps that a worker makes on its own before its model is merged with the others, on "
          "average. 1: every gradient is pushed. \"auto\": measured before training, as few as the "
          "network allows.",
          {1, 1e6}},
      sync.local_steps);
  visit(Key{"sync.compression",
            "How a script's workers send the changes of their local steps: float32, bf16 (half the "
            "bytes) or int8 (a quarter). If it is not set, the run chooses."},
        sync.compression);
  visit(
      Key{"code.scheme",
          "Gradient code: \"none\", or one of `paceline codes`, as \"ye_abbe:s=1,d=3\" or "
          "\"lowrank(grouped:s=1,d=3),rank=auto\". Each worker computes d batches a step; any n - "
          "s workers give the exact sum."},
      code.scheme);
  visit(Key{"cluster.workers", "Processes that compute gradients.", {1, 10'000}}, cluster.workers);
  visit(Key{"cluster.servers", "Processes that hold the parameters, a shard each.", {1, 1'000}},
        cluster.servers);
  visit(Key{"cluster.backups",
            "1: a second process holds each shard as well. If a server dies, nothing is lost. "
            "\"auto\": 1 as soon as another machine joins.",
            {0, 1}},
        cluster.backups);
  visit(Key{"cluster.transport", "unix (sockets on one host) or tcp."}, cluster.transport);
  visit(Key{"cluster.journal", "Each server writes down which pushes it holds, applies and drops."},
        cluster.journal);
  visit(Key{"cluster.listen", "With tcp: address and port. Port 0: any free one."}, cluster.listen);
  visit(Key{"cluster.batch_sizes",
            "For unequal workers: the batch size of each, instead of `train.batch_size`.",
            {1, 1e6}},
        cluster.batch_sizes);
  visit(Key{"cluster.step_floor_ms",
            "Imitates slow machines: a whole batch takes that worker at least so many "
            "milliseconds, and a part of a batch its share of that. One number a worker, or none.",
            {0, 3.6e6}},
        cluster.step_floor_ms);
  visit(Key{"cluster.min_machines",
            "The first step waits until the workers of so many machines are ready.",
            {1, 65'536}},
        cluster.min_machines);
  visit(Key{"cluster.join_timeout",
            "Seconds that the first machine waits for `cluster.min_machines`, and that another "
            "machine waits for the run to begin.",
            {0, 1e6}},
        cluster.join_timeout);
  visit(Key{"cluster.accept_difference",
            "For a script: the machines may differ in these things. Commas separate them: data, "
            "optimizer, schedule, versions, code."},
        cluster.accept_difference);
  visit(Key{"cluster.start_timeout",
            "Seconds until the run begins without the workers that have not loaded their data.",
            kSeconds},
        cluster.start_timeout);
  visit(Key{"cluster.lost_after",
            "Seconds of silence until the others go on without a worker or a machine, which may "
            "come back. If all others wait for a worker on this machine: at most 3.",
            kSeconds},
        cluster.lost_after);
  visit(Key{"cluster.hang_after",
            "Seconds that a script's loader may do nothing until its worker is started again. The "
            "limit grows for slow loaders, and is 20 times as long outside the loader. 0: never.",
            {0, 1e6}},
        cluster.hang_after);
  visit(Key{"cluster.give_up_after",
            "Seconds that a lost worker's slot is kept, and that a run waits without any worker.",
            kSeconds},
        cluster.give_up_after);
  visit(Key{"cluster.server_timeout",
            "Seconds that a run waits for a server, or a process for the coordinator.", kSeconds},
        cluster.server_timeout);
  visit(Key{"cluster.election_timeout",
            "Seconds that the machines do not hear their leader until they elect another one. The "
            "leader trains only while a majority has answered within this time.",
            {0.1, 1e6}},
        cluster.election_timeout);
  visit(Key{"cluster.trust",
            "Which machines may vote, lead and hold shards. all: each that has joined. owner: only "
            "the first one, and the others just compute."},
        cluster.trust);
  visit(Key{"cluster.two_hosts",
            "Who goes on if a run that has never had more than two machines is cut. both: each "
            "goes on, and the one that has trained less gives way later. first: only the first."},
        cluster.two_hosts);
  visit(Key{"cluster.minority_timeout",
            "Seconds that a machine waits if it reaches no leader and no majority. Then it gives "
            "up, and keeps its model.",
            {0, 1e6}},
        cluster.minority_timeout);
  visit(Key{"cluster.restarts",
            "How often in a row a worker that crashes is started again, after growing pauses. One "
            "that was killed from outside is started more often. 0: never.",
            {0, 1e6}},
        cluster.restarts);
}

}  // namespace paceline::store
