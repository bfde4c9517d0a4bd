#include "paceline/cli/app.h"

#include <algorithm>
#include <cstdio>
#include <exception>
#include <limits>
#include <new>
#include <span>

#include "paceline/base/exit_code.h"
#include "paceline/base/text.h"
#include "paceline/cli/completion.h"
#include "paceline/cli/environment.h"
#include "paceline/cli/output.h"
#include "paceline/os/self.h"

namespace paceline::cli {
namespace {

// ---- options ----

bool takes_many(const Option& option) {
  return std::holds_alternative<std::vector<std::string>*>(option.target);
}

// Each overload returns what is wrong with the text, or nothing.
std::string take(const std::string& text, bool& flag) {
  flag = true;
  return text.empty() ? "" : "it takes no value";
}
std::string take(const std::string& text, std::string& value) {
  value = text;
  return text.empty() ? "it is empty" : "";
}
std::string take(const std::string& text, OptionalValue& value) {
  value = {true, text};
  return "";
}
template <std::unsigned_integral T>
std::string take(const std::string& text, T& value) {
  const auto number = parse_uint(text);
  constexpr T kMax = std::numeric_limits<T>::max();
  if (!number || *number > kMax) return cat(text, " is no whole number from 0 to ", kMax);
  value = static_cast<T>(*number);
  return "";
}
std::string take(const std::string& text, double& value) {
  const auto number = parse_double(text);
  if (!number) return cat(text, " is no number");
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

// ---- help: a line that works comes first ----

std::string first_sentence(const std::string& doc) {
  return doc.substr(0, doc.find_first_of(".\n"));
}

std::string padded(std::string text, std::size_t width) {
  text.resize(width, ' ');
  return text;
}

// A newcomer reads about the first groups. The others only name their commands.
std::string help_of_all(const std::vector<Command>& commands) {
  const auto described = [&](std::string_view title, Group group) {
    std::string out = cat("\n", title, ":\n");
    for (const Command& command : commands) {
      if (command.group != group) continue;
      out += cat("  ", padded(command.name, 12), first_sentence(command.doc), "\n");
    }
    return out;
  };
  const auto named = [&](const char* title, Group group) {
    std::vector<std::string> names;
    for (const Command& command : commands) {
      if (command.group == group) names.push_back(command.name);
    }
    return cat(padded(cat(title, ":"), 17), join(names), "\n");
  };
  return cat(
      "  paceline run --open train.py                # on the first machine\n"
      "  paceline join ADDRESS:PORT/TOKEN train.py   # on the others, as `run` prints\n\n"
      "Paceline trains one PyTorch model on several machines, fast and slow ones.\n",
      described("Train", Group::Train), described("Watch and control", Group::Watch), "\n",
      named("Set up", Group::Setup), named("Past runs", Group::Past),
      named("Built-in models", Group::BuiltIn), named("Laboratory", Group::Laboratory),
      "\n`paceline COMMAND --help` has an example. `paceline --version` has the version.\n");
}

std::string help_of(const Command& command) {
  std::string usage = cat("Usage: paceline ", command.name);
  std::size_t width = 0;
  for (const Option& option : command.options) {
    width = std::max(width, option.name.size());
    if (!names_of(option).empty()) continue;
    usage += cat(option.is_required ? " " : " [", option.name, option.is_required ? "" : "]",
                 takes_many(option) ? " ..." : "");
  }
  std::string out =
      cat("  ", command.example, "\n\n", wrapped(command.doc, 0), "\n", usage, " [OPTIONS]\n\n");
  for (const Option& option : command.options) {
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

// Gives every option its value.
Status read_options(const Command& command, std::span<const std::string> words) {
  const auto wrong = [&](std::string what, std::string where) {
    return fail(Code::InvalidArgument, std::move(what),
                cat("see: paceline ", command.name, " --help"), std::move(where));
  };
  std::vector<const Option*> given;
  for (std::size_t i = 0; i < words.size(); ++i) {
    const std::string& word = words[i];
    const bool is_name = is_option_name(word);
    const std::size_t equals = is_name ? word.find('=') : word.npos;
    const std::string name = word.substr(0, equals);
    const Option* const option = option_for(command, word, given);
    if (option == nullptr) {
      if (!is_name) return wrong("nothing more is expected here", word);
      std::vector<std::string> known;
      for (const Option& one : command.options) {
        for (std::string& its : names_of(one)) known.push_back(std::move(its));
      }
      const std::string meant = nearest(name, known);
      if (meant.empty()) return wrong("there is no such option", name);
      return fail(Code::InvalidArgument, "there is no such option",
                  cat("did you mean ", meant, "?"), name);
    }
    given.push_back(option);
    if (option->takes_rest) {
      auto& rest = *std::get<std::vector<std::string>*>(option->target);
      rest.assign(words.begin() + static_cast<std::ptrdiff_t>(i), words.end());
      break;
    }
    std::string value = word;
    if (is_name && equals != word.npos) {
      value = word.substr(equals + 1);
    } else if (is_name && !needs_value(*option)) {
      value = "";
    } else if (is_name) {
      if (i + 1 == words.size() || words[i + 1].starts_with("--")) {
        return wrong("a value is missing", name);
      }
      value = words[++i];
    }
    const std::string problem =
        std::visit([&](auto* target) { return take(value, *target); }, option->target);
    if (!problem.empty()) return wrong(problem, is_name ? name : option->name);
  }
  for (const Option& option : command.options) {
    if (option.is_required && std::ranges::find(given, &option) == given.end()) {
      return wrong(cat(option.name, " is required"), command.name);
    }
  }
  return {};
}

// `words` are those after kCompleteCommand.
int complete(std::span<const std::string> words, const std::vector<Command>& commands) {
  if (words.size() == 1) print(complete_command(commands, words.front()));
  const Command* const command = words.size() > 1 ? find(commands, words.front()) : nullptr;
  if (command == nullptr) return 0;
  if (command->options.empty()) return command->run();  // Another program knows the options.
  print(complete_options(*command, words.subspan(1)));
  return 0;
}

int run(const std::vector<std::string>& words, bool json, const std::vector<Command>& commands) {
  if (auto ok = check_environment(os::environment()); !ok) return report_error(ok.error(), json);
  const auto is_help = [](const std::string& word) { return word == "--help" || word == "-h"; };
  if (words.empty() || is_help(words.front())) {
    print(help_of_all(commands));
    return words.empty() ? 2 : 0;
  }
  if (words.front() == kCompleteCommand) return complete(std::span(words).subspan(1), commands);
  if (words.front() == "--version") {
    print("paceline " PACELINE_VERSION "\n");
    return 0;
  }
  const Command* command = find(commands, words.front());
  if (command == nullptr) return report_error(unknown_command(commands, words.front()), json);
  if (command->options.empty()) return command->run();  // Another program parses the arguments.
  // The arguments after a script's name belong to the script.
  const bool has_script = std::ranges::any_of(command->options, &Option::takes_rest);
  if (has_script ? words.size() > 1 && is_help(words[1]) : std::ranges::any_of(words, is_help)) {
    print(help_of(*command));
    return 0;
  }
  const Status read = read_options(*command, std::span(words).subspan(1));
  return read ? command->run() : report_error(read.error(), json);
}

// A command fails if its output could not be written.
int flushed(int exit_code) {
  if (std::fflush(stdout) == 0 && std::ferror(stdout) == 0) return exit_code;
  const int refused = report_error({.code = Code::Refused,
                                    .what = "standard output cannot be written",
                                    .fix = "is there space left?"},
                                   false);
  return exit_code == 0 ? refused : exit_code;
}

}  // namespace

std::vector<std::string> names_of(const Option& option) {
  std::vector<std::string> names;
  for (const std::string_view word : split(option.name, ' ')) {
    if (word.starts_with('-')) names.emplace_back(word.substr(0, word.find_first_of(",[")));
  }
  return names;
}

bool is_option_name(const std::string& word) { return word.starts_with('-') && word != "-"; }

bool needs_value(const Option& option) {
  return !std::holds_alternative<bool*>(option.target) &&
         !std::holds_alternative<OptionalValue*>(option.target);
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
    return report_error({.code = Code::Refused,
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
