#include "paceline/launch/script_command.h"

#include <algorithm>
#include <filesystem>
#include <set>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/coding/registry.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/python.h"
#include "paceline/os/file.h"
#include "paceline/os/process.h"
#include "paceline/store/run_folder.h"
#include "paceline/sync/registry.h"

namespace paceline::launch {
namespace {

// Prints the file that `python -m` would run, or nothing. It first tries without running the
// packages on the way, because their imports may take long.
constexpr const char* kFindModule = R"(
import importlib.util, sys
sys.path[:0] = [] if getattr(sys.flags, "safe_path", False) else [""]
def find(name, runs_packages):
    path = ""
    for part in [*name.split("."), "__main__"]:
        path += "." + part if path else part
        spec = importlib.util.find_spec(path)
        if spec is None or spec.submodule_search_locations is None:
            return spec if path.startswith(name) else None
        if not runs_packages:
            sys.modules.setdefault(path, importlib.util.module_from_spec(spec))
known, answer, sys.stdout = set(sys.modules), sys.stdout, sys.stderr
spec = find(sys.argv[1], False)
for name in set(sys.modules) - known:
    del sys.modules[name]
spec = spec or find(sys.argv[1], True)
print(spec.origin if spec else "", file=answer)
)";

// The line that names the interpreter does not count, because installers write a local path there.
std::string fingerprint(std::string_view text) {
  if (text.starts_with("#!")) text.remove_prefix(std::min(text.find('\n'), text.size()));
  return sha256_hex(text);
}

Status find_module(const std::string& name, Script& script) {
  const auto origin = run_python(script.python, kFindModule, name);
  if (!origin || trim(*origin).empty()) {
    return fail(Code::NotFound, cat(script.python, " finds no module ", name, " to run"),
                "write package.module, and start in the folder above the package or install it",
                "-m");
  }
  // A module in an archive has no file of its own.
  script.sha256 = fingerprint(store::read_file(std::string(trim(*origin))).value_or(name));
  script.arguments.insert(script.arguments.begin(), "-m");
  return {};
}

Status find_file(const std::string& name, bool is_executable, Script& script) {
  const auto text = store::read_file(name);
  if (!text) return fail(text.error());
  script.sha256 = fingerprint(*text);
  if (!is_executable) return {};
  if (!text->starts_with("#!") && !text->starts_with("\177ELF")) {
    return invalid(cat(name, " does not name its interpreter"),
                   "begin it with a line such as #!/bin/sh", "--no-python");
  }
  if (!os::can_execute(name)) {
    return invalid(cat(name, " is not executable"), cat("type: chmod +x ", quoted(name)),
                   "--no-python");
  }
  script.program = store::absolute_path(name);
  script.arguments.erase(script.arguments.begin());
  return {};
}

// Only the name counts, because each installer writes a console script in its own way.
Status find_command(const std::string& name, Script& script) {
  script.program = name.find('/') == name.npos ? find_in_path(name) : "";
  // A machine without workers runs no command. A name such as train.py must still be a file.
  if (script.workers == 0 && name.find_first_of("./") == name.npos) script.program = name;
  if (script.program.empty()) {
    return fail(Code::NotFound, cat("there is no file ", name, ", and no such command in PATH"),
                "fix the path, or put -m before the name of a module", "SCRIPT");
  }
  script.sha256 = fingerprint(name);
  script.arguments.erase(script.arguments.begin());
  return {};
}

std::uint32_t count_workers(const ScriptArgs& args) {
  if (args.workers.value_or(2) > 1) list_gpus();
  const auto gpus = static_cast<std::uint32_t>(os::visible_gpus().size());
  return args.workers.value_or(std::max(1U, gpus));
}

// A script may have its own --sync, --code or --compression, so their values decide.
bool is_our_option(const std::string& name, const std::string& value) {
  const std::string kind = value.substr(0, value.find_first_of(":(,"));
  const auto is_named = [&](const auto& entry) { return entry.name == kind; };
  if (name == "--sync") return std::ranges::any_of(sync::policies(), is_named);
  if (name == "--code")
    return std::ranges::any_of(coding::codes(), is_named) || is_named(coding::low_rank_code());
  if (name == "--compression") return kind == "lowrank";
  const std::set<std::string> ours{"-np",
                                   "--on",
                                   "--open",
                                   "--min-machines",
                                   "--accept-difference",
                                   "--remote-python",
                                   "--remote-wheel",
                                   "--main-first",
                                   "--torchrun-env",
                                   "--no-attach"};
  return ours.contains(name);
}

}  // namespace

Result<Script> find_script(const ScriptArgs& args) {
  if (args.script.empty()) {
    return invalid("a script is missing", "name it last, followed by its arguments", "SCRIPT");
  }
  if (args.is_module && args.no_python) {
    return invalid("only Python can run a module", "leave out -m or --no-python", "--no-python");
  }
  const auto python = find_python();
  if (!python && !args.no_python) return fail(python.error());
  Script script{.program = python.value_or(""),
                .arguments = args.script,
                .python = python.value_or("python3"),
                .workers = count_workers(args)};
  const std::string& name = args.script.front();
  std::error_code error;
  const Status found = args.is_module ? find_module(name, script)
                       : std::filesystem::is_regular_file(name, error)
                           ? find_file(name, args.no_python, script)
                           : find_command(name, script);
  if (!found) return fail(found.error());
  if (!args.no_attach) set_startup_path();
  return script;
}

Result<store::RunSpec> on_this_host(store::RunSpec spec, const ScriptArgs& args,
                                    const Script& script) {
  if (!args.script.empty()) {
    spec.model = {.name = args.script.front(),
                  .program = script.program,
                  .script = args.script.front(),
                  .arguments = script.arguments};
  }
  if (std::exchange(spec.cluster.workers, script.workers) != script.workers) {
    spec.cluster.step_floor_ms.clear();
  }
  std::vector<store::Override> more;
  if (args.step_floor_ms) {
    std::vector<std::string> floors;
    for (const std::string_view floor : split(*args.step_floor_ms, ',')) floors.emplace_back(floor);
    if (floors.size() == 1) floors.resize(script.workers, floors.front());
    more.push_back({"cluster.step_floor_ms", cat("[", join(floors), "]"), "--step-floor-ms"});
  }
  if (args.accept_difference) {  // A machine that joins adds its own to the run's.
    const std::string& before = spec.cluster.accept_difference;
    more.push_back({"cluster.accept_difference",
                    cat(before, before.empty() ? "" : ",", *args.accept_difference),
                    "--accept-difference"});
  }
  return apply_options(std::move(spec), args, std::move(more));
}

void warn_of_late_options(const std::vector<std::string>& script) {
  std::vector<std::string> late;
  for (std::size_t i = 1; i < script.size(); ++i) {
    const std::string& word = script[i];
    const std::string name = word.substr(0, word.find('='));
    const std::string next = i + 1 < script.size() ? script[i + 1] : "";
    if (is_our_option(name, name == word ? next : word.substr(name.size() + 1)))
      late.push_back(name);
  }
  if (late.empty()) return;
  warn(cat(script.front(), " gets ", join(late), ". Put Paceline's options before ",
           script.front()));
}

std::string script_words(const ScriptArgs& args) {
  std::vector<std::string> words;
  if (args.is_module) words.emplace_back("-m");
  if (args.no_python) words.emplace_back("--no-python");
  if (args.no_attach) words.emplace_back("--no-attach");
  for (const std::string& word : args.script) words.push_back(quoted(word));
  return join(words, " ");
}

}  // namespace paceline::launch
