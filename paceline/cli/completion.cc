#include "paceline/cli/completion.h"

#include <algorithm>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/coding/registry.h"
#include "paceline/launch/console/output.h"
#include "paceline/store/run_folder.h"
#include "paceline/sync/registry.h"

namespace paceline::cli {
namespace {

// Bash splits COMP_WORDS at "=" and ":", and replaces only the last part, which is $2. So the
// script splits the line itself.
constexpr std::string_view kBashScript = R"sh(_paceline() {
  local line=${COMP_LINE:0:COMP_POINT} words answer word
  read -a words <<<"$line"
  [[ $line == *[^\\][[:blank:]] ]] && words+=("")
  mapfile -t answer < <("${words[0]/#\~/$HOME}" __complete "${words[@]:1}" 2>/dev/null)
  case ${answer[0]-} in
    files) compopt -o default ;;
    folders) compopt -o dirnames ;;
  esac
  COMPREPLY=()
  for word in "${answer[@]:1}"; do
    [[ $word == *= ]] && compopt -o nospace
    printf -v word %q "${word#"${words[-1]%"$2"}"}"
    COMPREPLY+=("${word//\\,/,}")
  done
}
complete -F _paceline paceline
)sh";

// Works both with `source` and as the file _paceline in $fpath.
constexpr std::string_view kZshScript = R"sh(#compdef paceline
_paceline() {
  local -a answer candidates
  answer=("${(@f)$(${(Q)~words[1]} __complete "${(@Q)words[2,CURRENT-1]}" "${(Q)PREFIX}" 2>/dev/null)}")
  candidates=(${answer[2,-1]})
  compadd -S '' -- ${(M)candidates:#*=}
  compadd -- ${candidates:#*=}
  (( compstate[nmatches] )) && return
  compset -P 1 '--[a-z-]##='
  case $answer[1] in
    files) _files ;;
    folders) _files -/ ;;
    *) return 1 ;;
  esac
}
if [[ $funcstack[1] == _paceline ]]; then
  _paceline "$@"
else
  (( $+functions[compdef] )) || { autoload -Uz compinit && compinit }
  compdef _paceline paceline
fi
)sh";

struct Offer {
  std::vector<std::string> candidates = {};
  std::string_view otherwise = "nothing";
};

// `before` is the part of the word that the candidates do not replace, such as "--sync=".
std::string answer_with(const Offer& offer, std::string_view typed, std::string_view before = {}) {
  std::string answer = cat(offer.otherwise, "\n");
  for (const std::string& candidate : offer.candidates) {
    const std::string word = cat(before, candidate);
    if (word.starts_with(typed)) answer += word + "\n";
  }
  return answer;
}

// The last word of an option's name says what its value is: "--sync POLICY", "--mode on|off".
std::string_view placeholder_of(const Option& option) { return split(option.name, ' ').back(); }

Offer values_of(const Option& option, const std::string& runs_dir) {
  Offer offer{option.choices};
  std::vector<std::string>& all = offer.candidates;
  for (const std::string_view kind : split(placeholder_of(option), '|')) {
    if (kind.front() >= 'a' && kind.front() <= 'z') all.emplace_back(kind);
    if (kind == "POLICY" || kind == "POLICIES") {
      for (const sync::PolicyEntry& policy : sync::policies()) all.push_back(policy.example);
    }
    if (kind == "CODE" || kind == "POLICIES") {
      for (const coding::CodeEntry& code : coding::codes()) all.push_back(code.example);
      all.push_back(coding::low_rank_code().example);
    }
    if (kind == "KEY=VALUE") {
      for (const store::KeyDoc& key : store::config_keys()) all.push_back(key.key + "=");
    }
    if (kind == "RUN") {
      const auto runs = store::list_runs(runs_dir).value_or(std::vector<store::RunFolder>());
      for (const store::RunFolder& run : runs) all.push_back(run.name());
      if (!runs.empty()) all.emplace_back("latest");
    }
    if (kind == "RUN" || kind == "DIR" || kind == "FOLDER") offer.otherwise = "folders";
    if (kind == "FILE" || kind == "PATH" || kind == "SCRIPT" || kind.starts_with("CONFIG"))
      offer.otherwise = "files";
  }
  return offer;
}

// The value begins at `begin` of the typed word. In a list only its last entry is completed.
std::string complete_value(const Option& option, std::string_view typed, std::size_t begin,
                           const std::string& runs_dir) {
  const std::string_view placeholder = placeholder_of(option);
  const bool is_list = placeholder == "POLICIES" || placeholder.ends_with(",...");
  if (is_list) begin = std::max(begin, typed.rfind(',') + 1);
  return answer_with(values_of(option, runs_dir), typed, typed.substr(0, begin));
}

}  // namespace

std::string complete_command(const std::vector<Command>& commands, std::string_view typed) {
  if (typed.starts_with('-')) return answer_with({{"--help", "--version"}}, typed);
  Offer offer;
  for (const Command& command : commands) {
    if (command.group != Group::Internal) offer.candidates.push_back(command.name);
  }
  return answer_with(offer, typed);
}

std::string complete_options(const Command& command, std::span<const std::string> words) {
  std::string runs_dir = store::RunSpec{}.run.dir;
  std::vector<const Option*> given;
  const Option* awaiting = nullptr;  // The next word is this option's value.
  for (const std::string& word : words.first(words.size() - 1)) {
    const Option* const option = awaiting ? awaiting : option_for(command, word, given);
    if (option == nullptr) continue;
    if (option->takes_rest || (word == "--" && !awaiting))
      return answer_with({.otherwise = "files"}, "");
    given.push_back(option);
    if (option->name.starts_with("--dir ")) runs_dir = word.substr(word.find('=') + 1);
    const bool is_name = !awaiting && is_option_name(word) && word.find('=') == word.npos;
    awaiting = is_name && needs_value(*option) ? option : nullptr;
  }
  const std::string& typed = words.back();
  if (awaiting) return complete_value(*awaiting, typed, 0, runs_dir);
  const Option* const option = option_for(command, typed, given);
  const bool is_positional = option && !option->name.starts_with("-- ") && !typed.starts_with('-');
  if (is_positional) return complete_value(*option, typed, 0, runs_dir);
  if (const std::size_t equals = typed.find('='); option && equals != typed.npos) {
    return complete_value(*option, typed, equals + 1, runs_dir);
  }
  return answer_with({option_names(command)}, typed);
}

int cmd_completion(const std::string& shell) {
  if (shell != "bash" && shell != "zsh") {
    return launch::report_error(
        {Code::InvalidArgument, cat("there is no completion for '", shell, "'"), "give bash or zsh",
         "completion"},
        false);
  }
  launch::print(shell == "bash" ? kBashScript : kZshScript);
  return 0;
}

}  // namespace paceline::cli
