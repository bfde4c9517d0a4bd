// This file declares the commands of `paceline` and their options. The program starts in
// milliseconds, because LibTorch is in paceline-worker and the simulator is in
// paceline-experiments.

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/app.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/completion.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/launch/environment.h"
#include "paceline/net/gateway.h"
#include "paceline/os/process.h"
#include "paceline/os/secret_file.h"
#include "paceline/os/self.h"
#include "paceline/runtime/child/role_process.h"
#include "paceline/store/accepted_differences.h"

namespace paceline::cli {
namespace {

constexpr const char* kRuns = "Folder of the runs (runs)";
constexpr const char* kRun = "A name from `paceline runs`, a folder, or latest";
constexpr const char* kLive = "A run's name or folder, or ADDRESS:PORT/TOKEN (latest)";

Option dashboard_option(std::optional<std::string>& address) {
  return {"--dashboard HOST:PORT", "Address of the dashboard, or off (127.0.0.1, a free port)",
          &address};
}

Option data_option(launch::ConfigArgs& args) {
  return {"--data PATH", "A CSV or .npy file, a folder of images, or the data of PROGRAM",
          &args.data};
}

Option target_option(launch::ConfigArgs& args) {
  return {"--target COLUMN", "The table's column to predict, or a .npy file with the targets",
          &args.target};
}

std::vector<Option> preparation_options(launch::ConfigArgs& args) {
  return {
      {"--validation PATH", "Validation data, instead of a random 10%", &args.validation},
      {"--validation-target FILE.npy", "Its targets, if --target is a file too",
       &args.validation_target},
      {"--ignore COLUMN,...", "Columns that are not features", &args.ignore},
      {"--numeric COLUMN,...", "Columns to use as numbers, whatever they look like", &args.numeric},
      {"--categorical COLUMN,...", "Columns to use as categories, such as postal codes",
       &args.categorical},
      {"--task classification|regression", "The kind of target (inferred from its values)",
       &args.task}};
}

std::vector<Option> table_options(launch::ConfigArgs& args) {
  std::vector<Option> options{
      {"--hidden N,...", "Widths of the hidden layers (128,64)", &args.hidden},
      {"--epochs N", "Maximum number of epochs (for your own data: 5 to 40)", &args.epochs}};
  std::ranges::copy(preparation_options(args), std::back_inserter(options));
  return options;
}

Option program_option(launch::ConfigArgs& args) {
  return {.name = "-- PROGRAM",
          .doc = "Your own C++ worker program, followed by its arguments",
          .target = &args.program,
          .takes_rest = true};
}

Option verbose_option(bool& verbose) {
  return {"-v, --verbose", "Also prints the settings, and the start, log and end of each process",
          &verbose};
}

void add_group(std::vector<Option>& options, const char* heading, std::vector<Option> group) {
  group.front().heading = heading;
  options.insert(options.end(), group.begin(), group.end());
}

Option compression_option(launch::ConfigArgs& args) {
  return {"--compression NAME",
          "Lossy pushes and pulls on the parameter server: int8, int4 or lowrank[:RANK]",
          &args.compression};
}

std::vector<Option> config_options(launch::ConfigArgs& args) {
  return {
      {"CONFIG", "The run's configuration, a TOML file", &args.config},
      program_option(args),
      data_option(args),
      target_option(args),
      {"--lr RATE", "Learning rate; sets optimizer.lr", &args.lr},
      {"--batch-size N", "Samples per worker and step; sets train.batch_size", &args.batch_size},
      {"--sync POLICY", "A policy from `paceline list policies`, such as dssp (elastic_bsp:15)",
       &args.sync},
      {"--code CODE", "A gradient code from `paceline list codes`; implies --sync bsp", &args.code},
      compression_option(args),
      set_option(args.set),
      json_option(args.json)};
}

Option advertise_option(std::string& address) {
  return {"--advertise ADDRESS:PORT",
          "The address that other machines connect to, such as a mapped port", &address};
}

std::vector<Option> open_options(launch::OpenArgs& args) {
  return {{"--open[=ADDRESS:PORT]",
           "Lets other machines join (port 7077, or that of PACELINE_JOIN)", &args.open},
          {"--min-machines N", "The first step waits for N machines, this machine included (1)",
           &args.min_machines},
          advertise_option(args.advertise),
          {"--trust all|owner", "Which machines may lead and hold shards (all)", &args.trust}};
}

std::vector<Option> runs_options(RunsArgs& args, std::vector<Option> own = {}) {
  own.insert(own.end(), {{"--dir DIR", kRuns, &args.dir}, json_option(args.json)});
  return own;
}

std::vector<Option> owner_options(OwnerArgs& args, std::vector<Option> own = {}) {
  own.push_back({"RUN", kLive, &args.run});
  own.push_back(
      {"--key FILE", "A copy of owner.key from the first machine's run folder", &args.key});
  return runs_options(args, std::move(own));
}

// `run` and `join` share these options, and list them in different orders.
struct ScriptOptions {
  Option script, workers, is_module, no_python, no_attach, accept_difference, step_floor;
};

ScriptOptions script_options(launch::ScriptArgs& args) {
  const std::vector<std::string> topics = store::acceptable_differences();
  return {
      .script = {.name = "SCRIPT",
                 .doc = "The script or a command in PATH, followed by its arguments",
                 .target = &args.script,
                 .is_required = true,
                 .takes_rest = true},
      .workers = {"-n, -np, --workers N",
                  "Workers on this machine (one per GPU, or 1). 0: runs no worker", &args.workers},
      .is_module = {"-m, --module", "SCRIPT is a module, as with `python -m`", &args.is_module},
      .no_python = {"--no-python", "SCRIPT is an executable, such as a shell script",
                    &args.no_python},
      .no_attach = {"--no-attach",
                    "Does not hook into Trainer, Accelerate or Lightning automatically",
                    &args.no_attach},
      .accept_difference = {.name = "--accept-difference NAME,...",
                            .doc = cat("Allows ", join(topics), " to differ"),
                            .target = &args.accept_difference,
                            .choices = topics},
      .step_floor = {"--step-floor-ms T,...",
                     "Emulates slow machines: a whole batch takes at least T ms",
                     &args.step_floor_ms}};
}

std::vector<Option> ssh_options(launch::SshArgs& args) {
  return {{"--env NAME", "Passes a variable to the hosts; repeatable", &args.variables},
          {"--yes", "Sends large folders, and files that git ignores, without asking", &args.yes},
          {"--remote-wheel FILE", "Paceline for another processor or an older system; repeatable",
           &args.wheels}};
}

Option on_option(launch::RunArgs& args) {
  return {"--on HOST,...",
          "Also trains on each [USER@]HOST[:PORT] or the hosts of FILE.toml, over SSH; ray: on "
          "a Ray cluster",
          &args.on};
}

Option resume_option(launch::RunArgs& args) {
  return {"--resume RUN", "Continues a run: latest, a name, or auto for this job's run",
          &args.resume};
}

Option job_option(launch::RunArgs& args) {
  return {"--job NAME", "The job of --resume auto (the scheduler's job ID)", &args.job};
}

std::vector<Option> train_options(launch::TrainArgs& args) {
  std::vector<Option> options;
  add_group(options, "Main options", config_options(args));
  options.push_back({"-n, -np, --workers N",
                     "Workers on each machine; with Ray, in all (cluster.workers, or 4)",
                     &args.workers});
  options.push_back(on_option(args));
  options.push_back(resume_option(args));
  options.push_back({"--init-from RUN", "Starts a new run from the weights of that run's model",
                     &args.init_from});
  add_group(options, "Tables, images and built-in models", table_options(args));
  add_group(options, "Other machines", open_options(args));
  add_group(options, "Hosts of --on", ssh_options(args.ssh));
  add_group(options, "Further settings",
            {{"--report FILE", "Writes an HTML report", &args.report},
             dashboard_option(args.dashboard),
             job_option(args),
             verbose_option(args.verbose)});
  return options;
}

std::vector<Option> partition_options(PartitionArgs& args) {
  std::vector<Option> options;
  add_group(
      options, "Main options",
      {{"FILE", "CSV or .npy files, or folders of images. A folder of partitions: prints its plan",
        &args.files, true},
       target_option(args),
       {"--out FOLDER", "A new or empty folder for the partitions", &args.out},
       {"--partitions N", "Number of partitions, at most 1024 (that of --hosts)", &args.partitions},
       {"--by-file", "Keeps each file as one partition, instead of shuffling the rows",
        &args.by_file},
       {"--seed N", "Seed of the shuffle and of the validation split (1)", &args.seed},
       json_option(args.json)});
  add_group(options, "The plan",
            {{"--hosts N", "Number of hosts, the first one included (up to 4 groups of S + 1)",
              &args.hosts},
             {"--stragglers S", "Number of hosts that may be slow or lost (1)", &args.stragglers}});
  add_group(options, "Tables and images", preparation_options(args));
  options.push_back({"--init-from RUN", "Encodes the data for that run's model", &args.init_from});
  options.push_back({"--set KEY=VALUE", "Sets a key of [data]; repeatable", &args.set});
  return options;
}

std::vector<Option> run_options(launch::RunArgs& args) {
  const ScriptOptions shared = script_options(args);
  std::vector<Option> options;
  add_group(
      options, "Main options",
      {shared.script,
       shared.workers,
       on_option(args),
       {"--sync POLICY", "Uses the parameter server, with a policy from `paceline list policies`",
        &args.sync},
       {"--code CODE", "Uses the parameter server with bsp, and a code from `paceline list codes`",
        &args.code},
       {"--max-steps N", "Ends the training after N optimizer steps; needs --sync or --code",
        &args.max_steps},
       compression_option(args),
       resume_option(args)});
  add_group(options, "Other machines", open_options(args));
  options.push_back(shared.accept_difference);
  add_group(options, "Hosts of --on", ssh_options(args.ssh));
  options.push_back({"--remote-python PATH", "A Python on the hosts (a copy of this environment)",
                     &args.ssh.python});
  options.push_back({"--hf-cache NAME",
                     "Sends a model or data set from the Hugging Face cache; repeatable",
                     &args.ssh.hf_cache});
  add_group(options, "How the script starts",
            {shared.is_module,
             shared.no_python,
             shared.no_attach,
             {"--main-first", "Starts the other workers when the main one has reached its loop",
              &args.main_first},
             {"--torchrun-env", "Sets RANK=0, WORLD_SIZE=1 and torchrun's other variables",
              &args.torchrun_env}});
  add_group(
      options, "Lockstep: synchronous data-parallel training, without --sync and --code",
      {{"--exact", "Turns off approximations, such as dividing a loss that couples samples",
        &args.exact},
       {"--merge", "Uses local SGD with compression: suits slow links, but changes the result",
        &args.merge},
       {"--exchange auto|collective|tls",
        "Sends gradients over NCCL or Gloo, or over encrypted links (auto)", &args.exchange}});
  add_group(
      options, "Further settings",
      {dashboard_option(args.dashboard),
       job_option(args),
       {"--split-batches auto|on|off",
        "The workers divide each batch; off: each batch stays whole (auto)", &args.split_batches},
       shared.step_floor,
       set_option(args.set),
       verbose_option(args.verbose)});
  return options;
}

// `first_word` follows the command's name. A token there is stronger than PACELINE_JOIN.
std::vector<Option> join_options(launch::JoinArgs& args, std::string_view first_word) {
  ScriptOptions shared = script_options(args);
  shared.script.doc = "The script and its arguments; none for a run of `paceline train`";
  shared.script.is_required = false;
  shared.workers.doc = "Workers on this machine (1, or one per GPU for a script)";
  std::vector<Option> options{
      shared.script,
      program_option(args),
      shared.workers,
      data_option(args),
      {"--target FILE.npy", "This machine's copy of the run's file of targets", &args.target},
      {"--validation PATH", "This machine's copy of the run's validation data", &args.validation},
      {"--validation-target FILE.npy", "The same for its targets", &args.validation_target},
      {"--listen [ADDRESS:]PORT", "Where other machines reach this one (the run's port number)",
       &args.listen},
      {"--no-listen", "Opens no port; this machine then only computes", &args.no_listen},
      advertise_option(args.advertise),
      shared.accept_difference,
      shared.is_module,
      shared.no_python,
      shared.no_attach,
      dashboard_option(args.dashboard),
      set_option(args.set),
      shared.step_floor,
      verbose_option(args.verbose)};
  if (launch::variable(launch::kJoinVariable).empty() || first_word == "-" ||
      net::parse_join_token(first_word)) {
    options.insert(
        options.begin(),
        {"ADDRESS:PORT/TOKEN",
         "The line that the run's first machine prints; - reads standard input", &args.key, true});
  }
  return options;
}

// Replaces this process with paceline-experiments, with the same arguments.
int start_simulator(char** argv) {
  const std::string program = os::program_folder() + "/paceline-experiments";
  std::vector<std::string> words{program};
  for (char** word = argv + 1; *word != nullptr; ++word) words.emplace_back(*word);
  const bool json = std::ranges::count(words, "--json") > 0;
  os::replace_process(std::move(words));
  return launch::report_error({.code = Code::Refused,
                               .what = cat(program, " cannot be started: ", std::strerror(errno)),
                               .fix = "build it: make install",
                               .where = argv[1]},
                              json);
}

// Others on this machine see the command line. The commands have their own copies of the words.
void hide_tokens(char** argv) {
  for (; *argv != nullptr; ++argv) {
    if (const auto key = net::parse_join_token(*argv)) {
      std::memset(*argv + key->address.size() + 1, '*', key->token.size());
      if (os::parent_shows(net::to_string(*key))) {
        launch::warn(
            "other users can read the token in the command that has started paceline. Give "
            "ADDRESS:PORT/TOKEN in PACELINE_JOIN instead");
      }
    }
  }
}

}  // namespace
}  // namespace paceline::cli

int main(int argc, char** argv) {
  using namespace paceline::cli;
  paceline::launch::TrainArgs train;
  paceline::launch::RunArgs run;
  paceline::launch::JoinArgs join;
  DemoArgs demo;
  CheckArgs check;
  ListArgs list;
  RunsArgs runs;
  StatusArgs status;
  FetchArgs fetch;
  PredictArgs predict;
  PartitionArgs partition;
  WatchArgs watch;
  OwnerArgs stop;
  RemoveArgs remove;
  OwnerArgs revoke;
  ReportArgs report;
  DoctorArgs doctor;
  std::string shell;

  std::vector<Option> check_options = config_options(check);
  check_options.push_back({"--keys", "Lists all keys of a configuration instead", &check.keys});
  add_group(check_options, "Tables, images and built-in models", table_options(check));

  std::vector<Command> commands{
      {"train", "paceline train --data table.csv --target COLUMN",
       "Trains a network on your table, or your own C++ model. It uses the parameter server, and "
       "needs no PyTorch.",
       train_options(train),
       [&] {
         return cmd_train(train, {argv + 2, argv + argc});
       },
       Group::Train},
      {"run", "paceline run --open train.py",
       "Trains the model of your PyTorch script. Put Paceline's options before the script. A plain "
       "loop needs one line of Paceline; see docs/how-to/pytorch.md.",
       run_options(run),
       [&] {
         return cmd_run_on(run, {argv + 2, argv + argc});
       },
       Group::Train},
      {"join", "paceline join 192.168.1.20:7077/TOKEN train.py",
       "Adds this machine to a run on another one. It waits if that run has not begun yet. The "
       "script must be the same file on both machines.",
       join_options(join, argc > 2 ? argv[2] : ""), [&] { return cmd_join(join); }, Group::Train},
      {"predict", "paceline predict latest table.csv > predictions.csv",
       "Prints a CSV of predictions for the rows of a table, or for images. It uses the best model "
       "and the preprocessing of a run of `paceline train --data`.",
       runs_options(
           predict,
           {{"RUN", kRun, &predict.run, true},
            {"FILE", "A CSV or .npy file, an image, or a folder of images", &predict.file, true},
            {"--probabilities", "Adds a column for each class", &predict.probabilities},
            {"--set KEY=VALUE",
             "Sets a key of the file's format, such as data.encoding; repeatable", &predict.set}}),
       [&] { return cmd_predict(predict); }, Group::Train},
      {"demo",
       "paceline demo",
       "Compares the policies and a gradient code on this machine. Four workers with emulated "
       "speeds train a small C++ model under BSP, ASP, SSP, DynamicSSP, ElasticBSP, and a gradient "
       "code with low-rank compression. One worker stalls in each run. It takes less than a "
       "minute.",
       {{"--data DIR", "Folder of Fashion-MNIST, or `generated` (Debian's package if installed)",
         &demo.data},
        {"--images N", "Number of training images (12800)", &demo.images},
        {"--epochs N", "Trains N times as long (1)", &demo.epochs},
        {"--step-floor-ms T", "Minimum time of a batch on a fast worker (20)", &demo.step_floor_ms},
        json_option(demo.json)},
       [&] { return cmd_demo(demo); },
       Group::Train},
      {"watch",
       "paceline watch",
       "Serves the dashboard of a live or past run, on any of its machines.",
       {{"RUN", kLive, &watch.run},
        {"--dir DIR", kRuns, &watch.dir},
        {"--dashboard HOST:PORT", "Address of the dashboard (127.0.0.1, a free port)",
         &watch.dashboard}},
       [&] { return cmd_watch(watch); }},
      {"status", "paceline status",
       "Prints the progress of a live run, or the results of a past run.",
       runs_options(status, {{"RUN", kLive, &status.run}}), [&] { return cmd_status(status); }},
      {"stop", "paceline stop",
       "Saves the model and ends the run. It needs the owner's key, which the first machine has.",
       owner_options(stop), [&] { return cmd_stop(stop); }},
      {"remove", "paceline remove laptop",
       "Expels a machine from the run, and changes the token. It needs the owner's key. The first "
       "machine cannot be removed while it takes part.",
       owner_options(remove, {{"MACHINE", "Its name, address or number in `paceline status`",
                               &remove.machine, true}}),
       [&] { return cmd_remove(remove); }},
      {"revoke", "paceline revoke",
       "Changes the token, so that departed and lost machines stay out. It needs the owner's key.",
       owner_options(revoke), [&] { return cmd_revoke(revoke); }},
      {"doctor",
       "paceline doctor 192.168.1.20:7077/TOKEN",
       "Checks this machine, or the connection to a run. On this machine it trains twenty steps, "
       "with and without Paceline.",
       {{"ADDRESS:PORT/TOKEN", "A run, as its first machine prints it; - reads standard input",
         &doctor.key},
        {"--on HOST,...",
         "Checks the login, GPUs, disk, route and bandwidth of the hosts of `run --on`",
         &doctor.on},
        {"--train", "Times each GPU, and compares one worker, DDP and Paceline in ten cases",
         &doctor.train},
        json_option(doctor.json)},
       [&] { return cmd_doctor_on(doctor); },
       Group::Setup},
      {"completion",
       "source <(paceline completion bash)",
       "Prints the Tab completion for bash or zsh. Put the line above into ~/.bashrc or ~/.zshrc.",
       {{"bash|zsh", "The shell", &shell, true}},
       [&] { return cmd_completion(shell); },
       Group::Setup},
      {"check", "paceline check examples/demo.toml --set optimizer.lr=0.2",
       "Checks a configuration, and prints it with all defaults.", check_options,
       [&] { return cmd_check(check); }, Group::Prepare},
      {"partition", "paceline partition table.csv --target COLUMN --partitions 6 --out parts",
       "Splits a data set into partitions, so that no host of `paceline train` needs all data. It "
       "prints which host needs which files.",
       partition_options(partition), [&] { return cmd_partition(partition); }, Group::Prepare},
      {"runs", "paceline runs", "Lists past runs, the oldest first.", runs_options(runs),
       [&] { return cmd_runs(runs); }, Group::Past},
      {"fetch",
       "paceline fetch",
       "Downloads the results that a run with --on left on other machines. Each machine's model "
       "and files go into a new folder beside the run's.",
       {{"RUN", kRun, &fetch.run},
        {"--dir DIR", kRuns, &fetch.dir},
        {"--on HOST,...", "New addresses of the hosts (those of the run)", &fetch.on}},
       [&] { return cmd_fetch(fetch); },
       Group::Past},
      {"report", "paceline report latest -o report.html",
       "Compares runs in a table, and in a self-contained HTML report.",
       runs_options(report,
                    {{"RUN", kRun, &report.runs, true},
                     {"-o, --output FILE", "The report's file (report.html)", &report.output}}),
       [&] { return cmd_report(report); }, Group::Past},
      {"list",
       "paceline list policies",
       "Lists the built-in policies, gradient codes, models or data sets.",
       {{"policies|codes|models|datasets", "What to list", &list.what, true},
        json_option(list.json)},
       [&] { return cmd_list(list); },
       Group::Simulator},
  };
  // The agent starts the processes of a run with these commands.
  using paceline::Role;
  std::string folder;
  std::uint32_t index = 0;
  for (const Role role : {Role::Coordinator, Role::Server}) {
    commands.push_back({to_string(role),
                        "paceline train demo.toml",
                        "Internal: a process of a run.",
                        {{"FOLDER", "The run's folder", &folder, true},
                         {"--index I", "The shard's index", &index, role != Role::Coordinator}},
                        [&, role] {
                          return paceline::runtime::run_role(folder, {role, index});
                        },
                        Group::Internal});
  }
  for (Command& command : commands) {
    command.run = [argv, body = std::move(command.run)] {
      hide_tokens(argv);
      return body();
    };
  }
  // These commands need the simulator, so experiments/program.cc defines them.
  for (const char* name : {"sim", "zipline", "code"}) {
    commands.push_back(
        {.name = name, .run = [&] { return start_simulator(argv); }, .group = Group::Simulator});
  }
  return run_program(argc, argv, commands);
}
