#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <variant>
#include <vector>

#include "paceline/launch/arguments.h"

// `paceline` and `paceline-experiments` share this parser. It derives help, errors and exit codes
// from a table of commands. CLI11 matches the words to the options. It compiles slowly, so only
// app.cc includes it.
namespace paceline::cli {

// An option's value goes to its Target. A bool is a flag, and a vector collects repeated values.
using Target =
    std::variant<bool*, launch::OptionalValue*, std::string*, std::optional<std::string>*,
                 std::vector<std::string>*, std::uint32_t*, std::optional<std::uint32_t>*,
                 std::uint64_t*, std::optional<std::uint64_t>*, std::optional<double>*>;

struct Option {
  // The name in the help: "--sync POLICY", "-n, --workers N", "--json". A name without a dash, such
  // as "CONFIG", is a positional argument. "-- PROGRAM" is a positional argument that must follow
  // "--".
  std::string name;
  std::string doc;
  Target target;
  bool is_required = false;
  bool takes_rest = false;  // Also takes all later arguments, whatever they look like.
  // Values that the shell offers. It derives others from the name: see completion.cc.
  std::vector<std::string> choices = {};
  std::string heading = {};  // Title of the group that begins with this option in the help.
};

inline Option json_option(bool& json) {
  return {"--json", "Prints one JSON value, and nothing else", &json};
}
inline Option set_option(std::vector<std::string>& settings) {
  return {"--set KEY=VALUE", "Sets a key of the configuration; repeatable", &settings};
}

// The groups of commands in `paceline --help`. Only an agent starts internal ones.
enum class Group : std::uint8_t { Train, Prepare, Watch, Setup, Past, Simulator, Internal };

struct Command {
  std::string name;
  std::string example;
  std::string doc;  // The list of commands shows the first sentence.
  // Without options, run() starts another program, which parses the arguments.
  std::vector<Option> options = {};
  std::function<int()> run = {};  // Called after the options are parsed.
  Group group = Group::Watch;
};

// "-n, --workers N" has the names -n and --workers. A positional argument has none.
std::vector<std::string> names_of(const Option& option);
std::vector<std::string> option_names(const Command& command);
bool is_option_name(std::string_view word);
// Returns true if the word after the option's name is its value.
bool needs_value(const Option& option);
// Returns the option that `word` names, or else the first positional argument that is still free.
// It returns null if there is none.
const Option* option_for(const Command& command, const std::string& word,
                         const std::vector<const Option*>& given);

int run_program(int argc, char** argv, const std::vector<Command>& commands);

}  // namespace paceline::cli
