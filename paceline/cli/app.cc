#include "paceline/cli/app.h"

#include <algorithm>
#include <cstdio>
#include <exception>
#include <limits>
#include <new>
#include <span>

#include <CLI/CLI.hpp>

#include "paceline/base/exit_code.h"
#include "paceline/base/text.h"
#include "paceline/cli/completion.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/environment.h"
#include "paceline/os/self.h"

namespace paceline::cli {
namespace {

// ---- options ----

bool takes_many(const Option& option) {
  return std::holds_alternative<std::vector<std::string>*>(option.target);
}

constexpr std::string_view kBareFlag = "true";  // CLI11's text for a flag without a value.

// Each overload returns what is wrong with the text, or nothing.
std::string take(const std::string& text, bool& flag) {
  flag = true;
  return text == kBareFlag ? "" : "it takes no value";
}
std::string take(const std::string& text, std::string& value) {
  value = text;
  return text.empty() || text.starts_with("--") ? "a value is missing" : "";
}
std::string take(const std::string& text, launch::OptionalValue& value) {
  value = {true, text == kBareFlag ? "" : text};
  return "";
}
template <std::unsigned_integral T>
std::string take(const std::string& text, T& value) {
  const auto number = parse_uint(text);
  constexpr T kMax = std::numeric_limits<T>::max();
  if (!number || *number > kMax)
    return cat("expected an integer from 0 to ", kMax, ", got '", text, "'");
  value = static_cast<T>(*number);
  return "";
}
std::string take(const std::string& text, double& value) {
  const auto number = parse_double(text);
  if (!number) return cat("expected a number, got '", text, "'");
  value = *number;
  return "";
}
template <typename T>
std::string take(const std::string& text, std::optional<T>& value) {
  return take(text, value.emplace());
}
std::string take(const std::string& text, std::vector<std::string>& values) {
  return take(text, values.emplace_back());
}

// ---- help ----

// A newcomer reads about the commands that train. The other groups only name their commands.
std::string help_of_all(const std::vector<Command>& commands) {
  std::string train;
  for (const Command& command : commands) {
    const std::string sentence = command.doc.substr(0, command.doc.find('.'));
    if (command.group == Group::Train) train += cat("  ", padded(command.name, 9), sentence, "\n");
  }
  const auto named = [&](const char* title, Group group) {
    std::vector<std::string> names;
    for (const Command& command : commands) {
      if (command.group == group) names.push_back(command.name);
    }
    return cat(padded(cat(title, ":"), 19), join(names), "\n");
  };
  return cat(
      "Paceline is a parameter server that keeps training when machines are slow, stall\n"
      "or die. It has elastic synchronization (--sync) and gradient codes (--code).\n\n"
      "Examples:\n"
      "  paceline train run.toml --sync dssp      # a C++ model\n"
      "  paceline run -np 2 --on gpubox train.py  # a PyTorch script\n\n"
      "Train:\n",
      train, "\n", named("Prepare a run", Group::Prepare), named("Watch and control", Group::Watch),
      named("Set up", Group::Setup), named("Past runs", Group::Past),
      named("Simulator", Group::Simulator),
      "\n`paceline help COMMAND` has an example. `paceline --version` has the version.\n");
}

std::string help_of(const Command& command) {
  std::string usage = cat("Usage: paceline ", command.name, " [OPTIONS]");
  std::size_t width = 0;
  for (const Option& option : command.options) {
    width = std::max(width, option.name.size());
    if (!names_of(option).empty()) continue;
    const char* const more = option.takes_rest ? " [ARGS...]" : takes_many(option) ? "..." : "";
    usage += option.is_required ? cat(" ", option.name, more) : cat(" [", option.name, more, "]");
  }
  std::string out = cat("Example:\n  ", command.example, "\n\n", launch::wrapped(command.doc, 0),
                        "\n", usage, "\n");
  if (command.options.front().heading.empty()) out += "\n";
  for (const Option& option : command.options) {
    if (!option.heading.empty()) out += cat("\n", option.heading, ":\n");
    out += cat("  ", padded(option.name, width + 2), option.doc, "\n");
  }
  return out;
}

// ---- from the words to the command ----

const Command* find(const std::vector<Command>& commands, std::string_view name) {
  const auto found = std::ranges::find(commands, name, &Command::name);
  return found == commands.end() ? nullptr : &*found;
}

Error unknown_command(const std::vector<Command>& commands, const std::string& word) {
  std::vector<std::string> names;
  for (const Command& command : commands) {
    if (command.group != Group::Internal) names.push_back(command.name);
  }
  const std::string meant = nearest(word, names);
  return {.what = cat("there is no command '", word, "'"),
          .fix = meant.empty() ? cat("there are ", join(names)) : cat("did you mean ", meant, "?"),
          .where = "command line"};
}

Status misuse(const Command& command, std::string what, std::string where) {
  return invalid(std::move(what), cat("see: paceline ", command.name, " --help"), std::move(where));
}

// Returns the option that the user most likely meant, or an empty string.
std::string meant_option(const Command& command, const std::string& name) {
  // Names that other tools use, and ours.
  constexpr std::pair<const char*, const char*> kSynonyms[] = {
      {"--nproc-per-node", "-np"}, {"--nproc_per_node", "-np"}, {"--learning-rate", "--lr"}};
  for (const auto& [theirs, ours] : kSynonyms) {
    if (name == theirs && option_for(command, ours, {})) return ours;
  }
  return nearest(name, option_names(command));
}

Status unexpected_word(const Command& command, const std::string& word) {
  if (!is_option_name(word)) return misuse(command, "nothing more is expected here", word);
  const std::string name = word.substr(0, word.find('='));
  if (name == "--help" || option_for(command, name, {}))
    return invalid("this option comes too late", "put it before '--'", name);
  const std::string meant = meant_option(command, name);
  if (meant.empty()) return misuse(command, "there is no such option", name);
  return invalid("there is no such option", cat("did you mean ", meant, "?"), name);
}

void declare(CLI::App& app, const Option& option) {
  const std::vector<std::string> names = names_of(option);
  const std::string name = names.empty() ? std::string(split(option.name, ':')[0]) : names.back();
  CLI::Option* const added = needs_value(option) ? app.add_option(name) : app.add_flag(name);
  added->take_all()->required(option.is_required);
  added->allow_extra_args(names.empty() && takes_many(option));
  added->check([&option](const std::string& text) {
    return std::visit([&](auto* target) { return take(text, *target); }, option.target);
  });
}

// CLI11 gets only long names, because it would read -np as "-n p". It would also let "--dir=" take
// the next word, so that gets the value "--", which take() refuses.
std::string spelled_for_cli11(const Command& command, const std::string& word) {
  const Option* const option = is_option_name(word) ? option_for(command, word, {}) : nullptr;
  if (option == nullptr) return word == "-h" ? "--help" : word;
  const std::string value = word.substr(std::min(word.find('='), word.size()));
  return cat(names_of(*option).back(), value == "=" && needs_value(*option) ? "=--" : value);
}

// `rest` has the words that CLI11 has left over. CLI11 would split an argument "[1,2]" into two.
Status take_rest(const Command& command, std::span<const std::string> rest) {
  const bool has_dashes = !rest.empty() && rest.front() == "--";
  const Option* taker = nullptr;
  for (const Option& option : command.options) {
    if (option.takes_rest && (has_dashes || !option.name.starts_with("-- "))) taker = &option;
  }
  if (has_dashes) rest = rest.subspan(1);
  if (rest.empty() && taker && (taker->is_required || has_dashes))
    return misuse(command, cat(split(taker->name, ' ').back(), " is required"), command.name);
  if (rest.empty()) return {};
  if (!taker || is_option_name(rest.front())) return unexpected_word(command, rest.front());
  std::get<std::vector<std::string>*>(taker->target)->assign(rest.begin(), rest.end());
  return {};
}

// Gives every option its value. Returns false if the user asks for help instead.
Result<bool> read_options(const Command& command, std::span<const std::string> words) {
  CLI::App app;
  app.allow_extras()->set_help_flag("--help");
  for (const Option& option : command.options) {
    if (option.takes_rest) app.prefix_command();
    if (!option.takes_rest) declare(app, option);
  }
  std::vector<std::string> own(words.begin(), std::ranges::find(words, "--"));
  for (std::string& word : own) word = spelled_for_cli11(command, word);
  Status read;
  try {
    app.parse(std::vector(own.rbegin(), own.rend()));
  } catch (const CLI::CallForHelp&) {
    return false;
  } catch (const CLI::ArgumentMismatch&) {
    read = misuse(command, "a value is missing", own.back());
  } catch (const CLI::ValidationError& error) {
    const std::string text = error.what();  // "NAME: PROBLEM"
    read = misuse(command, text.substr(text.find(": ") + 2), text.substr(0, text.find(": ")));
  } catch (const CLI::ParseError& error) {
    read = misuse(command, error.what(), command.name);
  }
  const std::vector<std::string> left = app.remaining();
  if (!left.empty() && (is_option_name(left.front()) || !app.get_prefix_command()))
    read = unexpected_word(command, left.front());
  if (read) read = take_rest(command, words.subspan(own.size() - left.size()));
  return read.map([] { return true; });
}

// `words` are those after kCompleteCommand.
int complete(std::span<const std::string> words, const std::vector<Command>& commands) {
  if (words.size() == 1) launch::print(complete_command(commands, words.front()));
  const Command* const command = words.size() > 1 ? find(commands, words.front()) : nullptr;
  if (command == nullptr) return 0;
  if (command->options.empty()) return command->run();  // Another program knows the options.
  launch::print(complete_options(*command, words.subspan(1)));
  return 0;
}

// Only the command that the user has typed warns. An agent starts the internal ones, and `--on`
// starts one with an invitation.
void warn_of_unknown_variables(const Command& command) {
  const bool is_invited = !launch::variable(launch::kInvitationVariable).empty();
  if (command.group == Group::Internal || is_invited) return;
  for (const std::string& name : launch::unknown_variables(os::environment())) {
    const std::string line =
        cat("paceline: warning: the environment variable ", name, " has no effect on Paceline\n");
    (void)std::fputs(line.c_str(), stderr);
  }
}

int run(const std::vector<std::string>& words, bool json, const std::vector<Command>& commands) {
  if (words.empty() || words.front() == "--help" || words.front() == "-h") {
    launch::print(help_of_all(commands));
    return words.empty() ? 2 : 0;
  }
  if (words.front() == "help")
    return run({words.size() > 1 ? words[1] : "--help", "--help"}, json, commands);
  if (words.front() == kCompleteCommand) return complete(std::span(words).subspan(1), commands);
  if (words.front() == "--version") {
    launch::print("paceline " PACELINE_VERSION "\n");
    return 0;
  }
  const Command* command = find(commands, words.front());
  if (command == nullptr)
    return launch::report_error(unknown_command(commands, words.front()), json);
  warn_of_unknown_variables(*command);
  if (command->options.empty()) return command->run();  // Another program parses the arguments.
  const Result<bool> runs = read_options(*command, std::span(words).subspan(1));
  if (!runs) return launch::report_error(runs.error(), json);
  if (*runs) return command->run();
  launch::print(help_of(*command));
  return 0;
}

// A command fails if its output could not be written.
int flushed(int exit_code) {
  if (std::fflush(stdout) == 0 && std::ferror(stdout) == 0) return exit_code;
  const int refused = launch::report_error({.code = Code::Refused,
                                            .what = "standard output cannot be written",
                                            .fix = "is there space left?"},
                                           false);
  return exit_code == 0 ? refused : exit_code;
}

}  // namespace

std::vector<std::string> names_of(const Option& option) {
  std::vector<std::string> names;
  for (const std::string_view word : split(option.name, ' ')) {
    if (is_option_name(word)) names.emplace_back(word.substr(0, word.find_first_of(",[")));
  }
  return names;
}

std::vector<std::string> option_names(const Command& command) {
  std::vector<std::string> names{"--help"};
  for (const Option& option : command.options)
    std::ranges::move(names_of(option), std::back_inserter(names));
  return names;
}

bool is_option_name(std::string_view word) {
  return word.starts_with('-') && word != "-" && word != "--";
}

bool needs_value(const Option& option) {
  return !std::holds_alternative<bool*>(option.target) &&
         !std::holds_alternative<launch::OptionalValue*>(option.target);
}

const Option* option_for(const Command& command, const std::string& word,
                         const std::vector<const Option*>& given) {
  const auto found = std::ranges::find_if(command.options, [&](const Option& option) {
    const std::vector<std::string> names = names_of(option);
    if (is_option_name(word)) return std::ranges::count(names, word.substr(0, word.find('='))) != 0;
    return names.empty() && (takes_many(option) || std::ranges::count(given, &option) == 0);
  });
  return found == command.options.end() ? nullptr : &*found;
}

int run_program(int argc, char** argv, const std::vector<Command>& commands) {
  const std::vector<std::string> words(argv + 1, argv + argc);
  const bool json = std::ranges::find(words, "--json") != words.end();
  try {
    return flushed(run(words, json, commands));
  } catch (const std::bad_alloc&) {
    return launch::report_error({.code = Code::Refused,
                                 .what = "there is not enough memory",
                                 .fix = "fewer --workers or --jobs take less"},
                                json);
  } catch (const std::exception& error) {
    std::fprintf(stderr,
                 "paceline: this is a bug in Paceline: %s; please report it with the command line "
                 "and the run's folder\n",
                 error.what());
    return to_int(ExitCode::Bug);
  }
}

}  // namespace paceline::cli
