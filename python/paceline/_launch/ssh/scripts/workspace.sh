#!/bin/bash -e
# Usage: workspace.sh FOLDER RUN FUNCTION ARGUMENT...
# Manages a host's copy of a working folder. workspace.py describes the files in FOLDER and their invariants.
#
# Null bytes separate the entries of all lists. Descriptor 9 is the lock of this copy.
# Descriptor 8 is the lock of the whole cache. Runs share it, and prune_cache takes it exclusively.

mkdir -p "$1/work" "$1/results"
cd -P "$1"
run=$2 result=$PWD/results/$2
shift 2
exec 9>>lock

# Prints "SIZE TIME MODE NAME" for each file of the copy.
list() { find work -name __pycache__ -prune -o ! -type d -printf '%s %T@ %m %P\0' | LC_ALL=C sort -z; }

# Makes the names in the file `own` the keys of an array.
read_own() {
  declare -gA own=()
  [ ! -e own ] || while IFS= read -r -d '' name; do own[$name]=1; done <own
}
read_own

# is_own NAME: succeeds if the name is or lies in the host's own data.
is_own() {
  local name=$1
  until [ -n "${own[$name]:-}" ]; do
    [[ $name = ?*/* ]] || return 1
    name=${name%/*}
  done
}

# without_own PREFIX <LINES: leaves out the host's own data. The pattern PREFIX matches what stands before each name.
# shellcheck disable=SC2295  # PREFIX is a pattern.
without_own() {
  if [ "${#own[@]}" = 0 ]; then cat; return; fi
  while IFS= read -r -d '' line; do is_own "${line#$1}" || printf '%s\0' "$line"; done
}

# Lists the files of the copy that are new or have changed since the last run began.
list_changed() { list | LC_ALL=C comm -z -13 inputs - | without_own '* * * '; }

# Succeeds if this run has used the copy last.
is_current() { [ -e current ] && [ "$(<current)" = "$run" ]; }

# outside RESULT: lists the files that the script has saved outside the copy or in the host's own data, by the rule of _base/saved_folders.py.
outside() {
  for latest in "$1"/{runs,earlier/*}/latest; do
    [ ! -e "$latest/saved-folders" ] || while IFS= read -r -d '' folder; do
      if [[ $folder/ = "$PWD"/work/* ]] && ! is_own "${folder#"$PWD"/work/}"; then continue; fi
      [ ! -e "$folder" ] ||
        find "$folder" -maxdepth 1 -type f ! -name '.*' -readable -cnewer "$latest/config.toml" -printf '%s %T@ %m %p\0' || true
    done <"$latest/saved-folders"
  done | LC_ALL=C sort -zu
}

# has_results RESULT: succeeds if there is something to fetch. An error of find counts as a result, so that nothing gets lost.
has_results() {
  [ -e "$1/files" ] || { [ -e "$1" ] && [ -n "$(find "$1" -name '*.safetensors' 2>&1; outside "$1" | tr -d '\0')" ]; }
}

each_output() { (cd work; xargs -0r "$@" --) <outputs; }

# move_to FOLDER <NAMES: moves files out of the copy.
move_to() {
  cat >outputs
  [ ! -s outputs ] || mkdir -p "$1"
  # mv would need one process for each file. Some file systems have no hard links.
  each_output cp -Plf --parents -t "$1" 2>/dev/null || each_output cp -P --remove-destination --parents -t "$1"
  each_output rm -f
  rm outputs
}

# only_left <NAMES: leaves out the files that somebody has added after the end of `paceline join`.
only_left() {
  if [ -e left ]; then LC_ALL=C sort -z | LC_ALL=C comm -z -12 left -; else cat; fi
}

# Moves the files that the last run has written from the copy to that run's results.
collect_outputs() {
  [ -e current ] || return 0
  list_changed | cut -z -d ' ' -f 4- | only_left | move_to "$PWD/results/$(<current)/files"
  rm current
}

unlink_data() {
  touch links
  while IFS= read -r -d '' name; do [ ! -L "work/$name" ] || rm "work/$name"; done <links
  rm links
}

# delete <NAMES: also deletes all bytecode. Python would use old bytecode for a new source of the same size and time, in seconds.
delete() (
  cd work; xargs -0r rm -f --
  find . -name __pycache__ -prune -printf '%P\0' | without_own '' | xargs -0r rm -rf --
  find . -mindepth 1 -depth -type d -printf '%P\0' | without_own '' | xargs -0r rmdir --ignore-fail-on-non-empty --
)

# Takes the lock. Exits if a run still trains, or if another run has used the copy since.
exit_unless_current() {
  flock -n 9 && is_current || exit 0
}

# ---- before the run ----

# Prints whether this run has got the reservation, and keeps it until standard input ends.
reserve() {
  exec 7>>reserved
  if flock -n 7; then echo yes; else echo no; fi
  cat
}

print_state() {
  if is_current; then echo ours; fi
  flock -n 9 || echo "busy $(<pid)"
}

# Cleans up after the last run, and lists the copy.
begin_update() {
  flock -w 10 9; collect_outputs; unlink_data; touch .
  for entry in results/*; do has_results "$entry" 2>/dev/null || rm -rf "$entry"; done
  list
}

# read_list sent|kept
read_list() {
  touch "$1"
  cat "$1"
}

# move_aside <NAMES
move_aside() {
  move_to "$result/files/replaced"
}

# write_sent <NAMES
write_sent() {
  LC_ALL=C sort -z >sent.new
  mv sent.new sent
}

# write_own <NAMES
write_own() {
  sort -z >own.new
  mv own.new own
}

# write_kept <LINES
write_kept() {
  sort -z >kept
}

# link_data NAME PATH: links the host's own data into the copy.
link_data() {
  [ -r "$2" ] || { echo "it cannot read $2; create that, or correct its setting data" >&2; exit 1; }
  [[ ! -e work/$1 && ! -L work/$1 ]] || { echo "$PWD/work/$1 is in the way of the link to $2; move it there, or delete it" >&2; exit 1; }
  printf '%s\0' "$1" >>links
  mkdir -p "$(dirname "work/$1")"; ln -sT "$2" "work/$1"
}

# make_folders <NAMES
make_folders() {
  cd work
  xargs -0 mkdir -p --
}

# remove_files <NAMES
remove_files() {
  cd work
  xargs -0 rm -f --
}

# ---- during the run ----

# Shows `paceline join` the checkpoints from before a reboot, so that it offers them to the run.
link_earlier_checkpoints() {
  for entry in "$result"/earlier/*; do
    [ -e "$entry/latest/follows" ] || continue
    other=$result/runs/others/${entry##*/}
    mkdir -p "$other"
    cp -p "$entry"/latest/{config.toml,follows} "$other"
    ln -s "$entry"/latest/{checkpoints,cached-model} "$other"
  done
}

# start TOKEN EXPORTS COMMAND...: the command inherits both locks, and outlives the connection. It reads the token from its input.
# shellcheck disable=SC2016  # The inner bash expands the variables.
start() {
  flock -w 10 9; exec 8<>../../lock; flock -s 8
  mkdir -p "$result/earlier"
  is_current || { collect_outputs; list >inputs; echo "$run" >current.new; sync inputs current.new; mv current.new current; }
  rm -rf "$result/runs/others"
  [ ! -e "$result/runs" ] || mv "$result/runs" "$(mktemp -u "$result/earlier/XXXXXX")"
  link_earlier_checkpoints
  rm -f code left; cd work
  token=$1 exports=$2; shift 2
  printf '%s\n' "$token" | (
    eval "$exports"
    setsid -f bash --norc -c '(echo $BASHPID >../pid; exec "$@"); echo $? >../code
      set -o pipefail; find . ! -type d -printf "%P\0" | LC_ALL=C sort -z >../left.new && mv ../left.new ../left
    ' paceline "$@" >../out 2>../err)
}

# follow BYTE out|err: prints the file from that byte on, until the run releases the lock.
follow() {
  flock 9 &
  tail -c "+$1" -s 0.2 --pid $! -f "$2"
}

print_map() {
  head -c 1000000 "$result/runs/latest/map.json" || true
}

# await_end MUST_END: waits 15 s for `paceline join`, and then stops it unless MUST_END is empty.
# A machine that the run has not admitted has nothing to save, so it stops at once.
await_end() {
  is_current || exit 0
  [ -e "$result/runs/latest" ] || flock -n 9 || kill "$(<pid)" || true
  flock -w 15 9 || [ -z "$1" ] || { kill "$(<pid)" && flock -w 130 9; } || true
}

# Acts as Ctrl+C on `paceline join`.
interrupt() {
  is_current || exit 0
  flock -n 9 || kill -INT "$(<pid)" || true
}

# ---- after the run ----

# Prints the exit code, the last line of errors, and the ends of the logs.
print_outcome() {
  cat code || true; printf '\0'; tail -n 1 err; printf '\0'
  cat "$result"/runs/latest/logs/worker-*.log | tail -n 200; tail -n 200 err
}

# Only the host that has led the run to its end has a summary.
has_summary() {
  [ ! -e "$result/runs/latest/summary.json" ] || echo yes
}

# Prints the last run's name, the files that it has written, and those that have changed since its training began.
# It compares ctime, because an unpacked archive has old modification times.
# shellcheck disable=SC2012  # ls sorts by time, and Paceline has chosen these names.
list_written() {
  flock -n 9 && [ -e current ] || exit 0
  began=$(ls -tr "results/$(<current)"/{runs,earlier/*}/latest/training-began 2>/dev/null | head -n 1)
  [ -n "$began" ] || exit 0
  printf '%s\0/' "$(<current)"; list_changed
  printf '\0/'; find work -name __pycache__ -prune -o ! -type d -cnewer "$began" -printf '%P\0'
}

# copy_to_results <NAMES
copy_to_results() {
  exit_unless_current
  mkdir -p "$result/files"; cd work; xargs -0 cp -P --remove-destination --parents -t "$result/files" --
}

# add_to_kept <LINES
add_to_kept() {
  exit_unless_current
  sort -z >>kept
}

# add_to_inputs <LINES: collect_outputs then leaves these files in the copy.
add_to_inputs() {
  exit_unless_current
  LC_ALL=C sort -z inputs - >inputs.new
  mv inputs.new inputs
}

# Deletes this host's copies of a model that the first machine has.
drop_spare_model() {
  flock -n 9 || exit 0
  for entry in "$result"/runs/latest "$result"/earlier/*/latest; do
    [ -e "$entry/summary.json" ] || rm -rf "$entry"/{checkpoints/{update-*[0-9],last,final}.{json,{,state.}safetensors},cached-model}
  done
}

# Prints the bytes and the name of each run that has something to fetch.
list_results() {
  if flock -n 9; then collect_outputs; fi
  cd results
  for entry in *; do if has_results "$entry" 2>/dev/null; then du -sb "$entry"; fi; done
}

list_outside() {
  outside "$result"
}

# Prints the folders outside the copy into which the script has saved, and which are now empty or gone.
# It leaves out names like checkpoint-500, because frameworks delete their old checkpoints.
list_moved() {
  { cat "$result"/{runs,earlier/*}/latest/saved-folders 2>/dev/null || true; } | while IFS= read -r -d '' folder; do
    [[ $folder/ = "$PWD"/work/* || $folder =~ /checkpoint[-_][0-9]+(/|$) || -n $(ls "$folder" 2>/dev/null) ]] || printf '%s\0' "$folder"
  done
}

pack() {
  cd "$result"; mkdir -p files earlier runs/latest/
  tar -c --hard-dereference -f - files earlier -C runs/latest/ .
}

# The newest files go first, in case the first machine's disk fills up.
# tar exits with 1 if a file has grown meanwhile, such as the log of another program.
pack_outside() {
  outside "$result" | LC_ALL=C sort -z -k 2,2nr | cut -z -d / -f 2- | tar -c --hard-dereference -f - -C / --null -T - || [ $? = 1 ]
}

drop_results() {
  rm -rf "$result"
}

# Keeps the newest 12 entries of envs/ and 8 copies, for 30 days at most.
# Entries from the last two hours always stay, because they may belong to a run that still sets up.
# shellcheck disable=SC2012  # ls sorts by time, and Paceline has chosen these names.
prune_cache() {
  cd ../..; exec 8<>lock 9>&-; flock -n 8 || exit 0
  unused() {
    ls -td "$1"/* | tail -n "+$(($2 + 1))" | xargs -rd '\n' -I{} find {} -maxdepth 0 -mmin +120
    find "$1"/* -maxdepth 0 -mtime +30
  }
  find envs -maxdepth 1 -name 'part-*' -mtime +0 -exec rm -rf {} + || true
  unused envs 12 | while read -r entry; do rm -rf deleted; [ ! -e "$entry" ] || mv "$entry" deleted; done
  rm -rf deleted
  unused folders 8 | while read -r entry; do
    [ ! -e "$entry/work" ] || (
      cd "$entry"; read_own; collect_outputs; unlink_data; touch sent
      list | cut -z -d ' ' -f 4- | LC_ALL=C sort -z | LC_ALL=C comm -z -12 sent - | delete
      rm -f sent inputs left out err; rmdir work || true; touch -d @0 .)
    if [ ! -e "$entry/work" ] && rmdir "$entry/results"; then rm -rf "$entry"; fi
  done
}

"$@"
