#pragma once

#include <limits>
#include <string_view>
#include <variant>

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
  const bool is_step = optimizer.schedule.name == optim::ScheduleName::Step;
  constexpr Limits kName{1};
  constexpr Limits kAbove0{0, kNoLimit, true};
  constexpr Limits kSeconds{0, 1e6, true};
  visit(Key{"run.seed", "Seeds the initial parameters, the order of the samples and dropout."},
        run.seed);
  visit(Key{"run.script_seed",
            "Seeds a script that sets no seed itself. A new run draws it, unless you set it or "
            "`run.seed`. With 0, the script gets `run.seed`."},
        run.script_seed);
  visit(Key{"run.dir", "Folder in which each run makes its own folder.", kName}, run.dir);
  visit(Key{"run.save_timeout",
            "Seconds that a stopped run tries to save its model. A complete run tries until it "
            "succeeds.",
            kSeconds},
        run.save_timeout);
  visit(Key{"run.resume", "Name of the run to resume. `--resume` sets it."}, run.resume);
  visit(Key{"run.id", "Id of a script's run in W&B. `--resume` keeps it. Empty: a random one."},
        run.id);
  visit(
      Key{"run.checkpoint_every",
          "Seconds between two checkpoints. The parameter server's first ones come sooner. 0: only "
          "at the end.",
          {0, 1e9}},
      run.checkpoint_every);
  visit(Key{"run.checkpoint_every_samples",
            "Samples (for a script: batches) between two additional checkpoints. 0: none."},
        run.checkpoint_every_samples);
  visit(Key{"run.checkpoints", "Number of checkpoints to keep.", {1, 1e6}}, run.checkpoints);
  visit(Key{"model.name",
            "One of `paceline list models`, or hidden layer widths, as in `mlp:64,32`.", kName},
        model.name);
  visit(Key{"model.program",
            "Your own worker program, with its own model and data. Empty: paceline-worker."},
        model.program);
  visit(Key{"model.script", "The script's name. `paceline run` sets it.", {}, false}, model.script);
  visit(Key{"model.init_from",
            "Name or folder of a run whose trained model gives the first weights. `--init-from` "
            "sets it.",
            {},
            false},
        model.init_from);
  visit(Key{"data.name",
            "One of `paceline list datasets`. Or `table` or `images` for your own files, which "
            "`data.path` implies.",
            kName},
        data.name);
  visit(Key{"data.path",
            "Your table, your images, a prepared data set, your program's data, or the folder of a "
            "built-in data set. Empty: the folder of its package."},
        data.path);
  // A configuration lists the other keys of [data] only if they are set.
  const auto visit_data = [&](std::string_view name, std::string_view doc, auto& member,
                              Limits limits = {}) {
    visit(Key{name, doc, limits, false}, member);
  };
  visit_data("data.partitions",
             "Partitions of the training set. Paceline sets it for the data of `paceline "
             "partition`. Set it yourself for your own C++ worker.",
             data.partitions, {1, protocol::kMaxPartitions});
  visit_data("data.target", "The column to predict, or a .npy file with the targets.", data.target);
  visit_data("data.ignore", "Columns to leave out, separated by commas.", data.ignore);
  visit_data("data.numeric", "Columns to use as numbers, whatever they look like.", data.numeric);
  visit_data("data.categorical", "Columns to use as categories, whatever they look like.",
             data.categorical);
  visit_data("data.task", "`classification` or `regression`. `auto`: the targets decide.",
             data.task);
  visit_data("data.validation", "Share of your samples that is held out for the test metrics.",
             data.validation, {0, 0.9});
  visit_data("data.validation_path", "Validation data, instead of that random share.",
             data.validation_path);
  visit_data("data.validation_target", "Its .npy file of targets, if `data.target` is such a file.",
             data.validation_target);
  visit_data("data.header", "Whether a CSV file's first line names the columns. If unset, a guess.",
             data.header);
  visit_data("data.separator",
             "What separates a CSV file's cells: a comma, a semicolon, a vertical bar, a space or "
             "`tab`. Empty: a guess.",
             data.separator);
  visit_data("data.decimal",
             "A CSV file's decimal mark: a point or a comma. Empty: the file shows it.",
             data.decimal);
  visit_data("data.date_order",
             "`dmy` or `mdy`, for dates such as 01/02/2024. Empty: the file shows it.",
             data.date_order);
  visit_data("data.encoding",
             "Encoding of CSV files and of class folders' names, as `iconv -l` lists it.",
             data.encoding);
  visit_data("data.missing",
             "Texts and numbers that mark a missing value, separated by commas. Empty cells and "
             "NaN are always missing.",
             data.missing);
  visit_data("data.max_categories", "Number of a column's most frequent values that get an input.",
             data.max_categories, {1, 10'000});
  visit_data("data.clip_outliers", "Clips the extreme numbers of features.", data.clip_outliers);
  visit_data("data.image_size",
             "Height and width of the images, in pixels. 0: their own size. Image files get 32 if "
             "their sizes differ or exceed 64.",
             data.image_size, {0, 1024});
  visit_data("data.schema", "The schema of an earlier model, as JSON. `--init-from` sets it.",
             data.schema);
  visit_data("data.prepared", "Folder of the prepared data set on this machine. Paceline sets it.",
             data.prepared);
  visit(Key{"train.samples",
            "Budget of the run in samples (for a script: batches). Set this or `train.epochs`. 0: "
            "your script or program trains without a budget.",
            {0, 1e15}},
        train.samples);
  visit(Key{"train.epochs", "The budget in passes over the training set.", {0, 1e6, true}},
        train.epochs);
  visit(Key{"train.max_steps",
            "Scripts on the parameter server: the optimizer step after which the training ends, "
            "unless the script ends sooner. The learning-rate schedule stays unchanged.",
            {1, 1e9}},
        train.max_steps);
  visit(Key{"train.batch_size",
            "Samples per worker and step. If hosts share partitioned data: per partition and step.",
            {1, 1e6}},
        train.batch_size);
  visit(Key{"train.target_accuracy",
            "Test accuracy, such as 0.88. The summary says when the run reached it.",
            {0, 1, true}},
        train.target_accuracy);
  visit(Key{"train.stop_at_target", "Ends the run at the target accuracy."}, train.stop_at_target);
  visit(Key{"train.eval_every_samples", "Samples between two evaluations. 0: only at the end."},
        train.eval_every_samples);
  visit(Key{"train.evaluate", "Measures the test accuracy."}, train.evaluate);
  visit(
      Key{"train.patience",
          "Early stopping: the run keeps the model with the lowest test loss, and ends after this "
          "number of evaluations without a lower one. 0: off.",
          {0, 1e6}},
      train.patience);
  visit(Key{"optimizer.name",
            "sgd, adam, adamw, radam, sparse_adam, adagrad, adadelta or rmsprop. Sparse tables "
            "need sgd, sparse_adam or adagrad, without momentum or weight decay."},
        optimizer.config.name);
  visit(Key{"optimizer.lr", "Learning rate.", {0, std::numeric_limits<float>::max(), true}},
        optimizer.lr);
  const optim::RuleTraits* const rule = optim::find_traits(optimizer.config.name);
  for (const optim::Option& option : optim::all_options()) {
    const Key key{option.key, option.doc, {}, rule != nullptr && rule->has(option)};
    std::visit([&](auto member) { visit(key, config.optimizer.config.*member); }, option.member);
  }
  visit(Key{"optimizer.lr_scale",
            "`per_sample`: scales the learning rate of an update by its share of a superstep's "
            "samples. `sqrt_workers`: also by the square root of the number of workers. "
            "`per_update`: each update has the full learning rate."},
        optimizer.lr_scale);
  visit(Key{"optimizer.momentum_scale",
            "`backdated` corrects for stale and partial updates, and lowers the "
            "learning rate of stale ones at the end. If they make sgd unstable, the run goes on "
            "without stale gradients. `none` does nothing of this."},
        optimizer.momentum_scale);
  visit(Key{"optimizer.clip_spikes",
            "The servers clip each gradient at this multiple of the usual norm, which gives rare "
            "samples less weight. 0: off.",
            {0, 1e6}},
        optimizer.clip_spikes);
  visit(Key{"optimizer.schedule.name", "constant, step or cosine."}, optimizer.schedule.name);
  visit(Key{"optimizer.schedule.at",
            "step: shares of the budget where the learning rate falls.",
            {},
            is_step},
        optimizer.schedule.at);
  visit(Key{"optimizer.schedule.factor", "step: factor of each decay.", kAbove0, is_step},
        optimizer.schedule.factor);
  visit(Key{"optimizer.schedule.warmup",
            "Share of the budget over which the learning rate rises, from a tenth."},
        optimizer.schedule.warmup);
  visit(Key{"sync.policy",
            "One of `paceline list policies`. It picks the parameter server. Empty: lockstep."},
        sync.policy);
  visit(Key{"sync.split_batches",
            "Scripts. `on`: the workers divide each batch. `off`: each batch stays whole. "
            "`auto`: the run chooses."},
        sync.split_batches);
  visit(Key{"sync.merge", "Lockstep: local SGD with compression instead of synchronous steps."},
        sync.merge);
  visit(Key{"sync.force_sharing",
            "Lockstep, for tests: all workers share synchronous steps, even if that is slower."},
        sync.force_sharing);
  visit(Key{"sync.compression",
            "Lockstep: how gradients that were computed in bfloat16 travel, as `bf16` (if unset) "
            "or `float32`. Parameter server: `float32`, or the lossy `int8`, `int4` or `lowrank:R` "
            "for pushes and pulls. `lowrank:R` sends factors of rank R (0 to 64, "
            "default 4) and about one bit for each weight. If unset, "
            "asynchronous policies use `int4` on slow links."},
        sync.compression);
  visit(Key{"sync.take_over",
            "Lockstep, `dssp` and `elastic_bsp`: other workers take over the samples of a late "
            "worker. `false`: they wait for it."},
        sync.take_over);
  visit(Key{"sync.exact",
            "Lockstep: turns off approximations, such as dividing a loss that couples samples."},
        sync.exact);
  visit(Key{"sync.exchange",
            "Lockstep: the route of exact gradients. `collective`: NCCL or Gloo, without "
            "encryption. `tls`: Paceline's own links. `auto`: NCCL within a machine, else TLS."},
        sync.exchange);
  visit(Key{"code.scheme",
            "Gradient code: `none`, or one of `paceline list codes`. A code runs on the parameter "
            "server with `bsp`."},
        code.scheme);
  visit(Key{"cluster.workers",
            "Processes that compute gradients. The first machine of a script's run may have 0.",
            {0, 10'000}},
        cluster.workers);
  visit(Key{"cluster.servers", "Processes that hold the parameters, a shard each.", {1, 1'000}},
        cluster.servers);
  visit(Key{"cluster.server_hosts",
            "Machines that hold the servers, at least one each. More machines share the traffic "
            "and the memory, but each step needs all of them.",
            {1, cluster::kMaxServerHosts}},
        cluster.server_hosts);
  visit(Key{"cluster.processor",
            "Where the servers update the model, and workers pack gradients: `cpu`, `gpu`, or "
            "`auto`, which uses a worker's GPU if that has room."},
        cluster.processor);
  visit(Key{"cluster.step_floor_ms",
            "Emulates slow machines: each worker's minimum milliseconds for a whole batch.",
            {0, 3.6e6}},
        cluster.step_floor_ms);
  visit(
      Key{"cluster.min_machines", "Number of machines that the first step waits for.", {1, 65'536}},
      cluster.min_machines);
  visit(Key{"cluster.data_machines",
            "Number of machines whose partitions make up a script's training set, if that is more "
            "than cluster.min_machines. With `--on` the default counts all hosts.",
            {1, 65'536}},
        cluster.data_machines);
  visit(Key{"cluster.join_timeout",
            "Seconds that machines wait for each other before the run begins, and that a run waits "
            "for a partition that no host holds.",
            {0, 1e6}},
        cluster.join_timeout);
  visit(Key{"cluster.accept_difference",
            "What a machine's or a resumed script may differ in: "
            "`data,model,optimizer,schedule,versions,code`. `counter` lets a loop's own variables "
            "be wrong after a resume, or under a policy with whole batches. `batch_norm` lets "
            "batch norm train on partitioned data."},
        cluster.accept_difference);
  visit(Key{"cluster.main_first",
            "A script's other workers start only when the main worker has reached its loop."},
        cluster.main_first);
  visit(Key{"cluster.torchrun_env",
            "A script gets the variables of torchrun with one process, such as `RANK=0`."},
        cluster.torchrun_env);
  visit(Key{"cluster.start_timeout", "Seconds that the run waits for workers to load their data.",
            kSeconds},
        cluster.start_timeout);
  visit(Key{"cluster.lost_after",
            "Seconds of silence until the run goes on without a worker or a machine. It is at most "
            "3 if all others wait for a worker on this machine.",
            kSeconds},
        cluster.lost_after);
  visit(Key{"cluster.hang_after",
            "Seconds without progress in a script's loader until its worker restarts. Slow loaders "
            "get more time, and other code gets 20 times as much. 0: never.",
            {0, 1e6}},
        cluster.hang_after);
  visit(Key{"cluster.attach_timeout",
            "Seconds that a script may train without Paceline until the run stops. 0: no limit.",
            {0, 1e6}},
        cluster.attach_timeout);
  visit(Key{"cluster.give_up_after",
            "Seconds that the run keeps a lost worker's slot, or waits without any worker.",
            kSeconds},
        cluster.give_up_after);
  visit(Key{"cluster.rejoin_timeout",
            "Seconds that the run waits for a lost machine, if no other one has a worker or the "
            "newest model. With `--on HOST` the default is 1800.",
            {0, 1e6}},
        cluster.rejoin_timeout);
  visit(Key{"cluster.server_timeout",
            "Seconds that a run waits for a server, or a process for the coordinator.", kSeconds},
        cluster.server_timeout);
  visit(Key{"cluster.election_timeout",
            "Seconds of the leader's silence until the machines elect another leader.",
            {0.1, 1e6}},
        cluster.election_timeout);
  visit(Key{"cluster.trust",
            "Machines that may vote, lead and hold shards: `all`, or only the first (`owner`)."},
        cluster.trust);
  visit(Key{"cluster.two_hosts",
            "Which machine continues if a run's only two machines are disconnected. "
            "`first`: the first machine. "
            "`both`: both do, and later keep the model that has trained more."},
        cluster.two_hosts);
  visit(Key{"cluster.minority_timeout",
            "Seconds that a machine waits for a majority, with partitioned data at most "
            "cluster.join_timeout. Then it keeps its model and exits.",
            {0, 1e6}},
        cluster.minority_timeout);
  visit(Key{"cluster.token_lifetime",
            "Seconds until the token expires, and the run makes a new one. 0: never.",
            {0, 1e7}},
        cluster.token_lifetime);
  visit(Key{"cluster.restarts",
            "Restarts in a row of a worker that crashes. A killed worker gets more. 0: none.",
            {0, 1e6}},
        cluster.restarts);
}

}  // namespace paceline::store
