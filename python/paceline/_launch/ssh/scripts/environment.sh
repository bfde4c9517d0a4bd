#!/bin/bash -e
# Usage: environment.sh FUNCTION ARGUMENT...
# Manages the entries in the cache's envs/. environment.py describes them.

# describe_host ENVS: prints the processor, glibc's version, the GPU's driver, PATH, and the names of the complete entries.
# Different hosts may share one home folder, so the driver is a part of an environment's name.
describe_host() {
  mkdir -p "$1" && cd "$1"
  libc=$(getconf GNU_LIBC_VERSION) || { echo "Paceline needs Linux with glibc; use another system or image there" >&2; exit 1; }
  driver=$(cut -d. -f1 /sys/module/nvidia/version 2>/dev/null || ls /dev/kfd /dev/dxg 2>/dev/null || true)
  [ ! -e /dev/dxg ] || driver+=$(nvidia-smi --query-gpu=driver_version --format=csv,noheader | cut -d. -f1)  # WSL2
  printf '%s\0' "$(uname -m)" "${libc#* }" "$driver$UV_TORCH_BACKEND" "$PATH"
  for entry in *; do
    case $entry in python-*) [ -x "$entry/bin/python" ] || continue ;; esac
    [ ! -e "$entry/.done" ] || printf '%s\0' "$entry"
  done
}

# publish PART ENTRY: gives a complete upload its final name. If another run was faster, its folder stays.
# An interrupted deletion may have left a folder without .done.
publish() {
  if [ -d "$2" ] && [ ! -e "$2/.done" ]; then rm -rf "$2"; fi
  mv -T "$1" "$2" || [ -e "$2/.done" ]
  rm -rf "$1"
}

# check_paceline ENTRY PROGRAM ERROR: marks the entry as used, and fails with ERROR if the program does not run.
check_paceline() {
  touch "$1"
  "$2" --version || { echo "$3" >&2; exit 1; }
}

# version_if_no_backend PYTHON: prints that Python's version, such as 3.12, if it lacks nanobind-backend.
version_if_no_backend() {
  "$1" -c 'import sys
sys.path = [folder for folder in sys.path if folder]
import importlib.util
if not importlib.util.find_spec("nanobind_backend"):
    print("%d.%d" % sys.version_info[:2])'
}

# list_missing_libraries FOLDER PROGRAM: prints the shared libraries that the program lacks when it starts in that folder.
list_missing_libraries() {
  cd "$1"
  LC_ALL=C ldd "$2" 2>/dev/null | sed -n 's/ => not found//p' || true
}

# install_compiler ENTRY UV PYTHON PIN: creates ENTRY/cc. Zig's wheel has Clang, a linker and the headers of glibc.
# Different hosts may share Triton's cache, so the code must suit every processor.
install_compiler() {
  part=$(mktemp -d "$(dirname "$1")/part-XXXXXXXX")
  trap 'rm -rf "$part"' EXIT
  timeout --foreground 1800 "$2" pip install --quiet --no-cache --no-build --python "$3" --target "$part" "$4"
  cat >"$part/cc" <<'END'
#!/bin/sh
ZIG_GLOBAL_CACHE_DIR="${0%/*/*}/zig-cache" exec "${0%/*}/ziglang/zig" cc -mcpu=baseline "$@"
END
  chmod +x "$part/cc"
  sync -f "$part"
  touch "$part/.done"
  publish "$part" "$1"
}

# list_left_out ENTRY: prints the packages that build_environment.sh could not install.
list_left_out() {
  cat "$1/left-out" || true
}

# link_file TARGET NAME: another run may create the same link at the same time.
link_file() {
  mkdir -p "$(dirname "$2")"
  [ -e "$2" ] || ln -sT "$1" "$2" || [ -e "$2" ]
}

# link_entry ENTRY NAME: also marks the entry as used.
link_entry() {
  touch "$1"
  link_file "$1" "$2"
}

# unlink_entries FOLDER
unlink_entries() {
  [ ! -e "$1" ] || find "$1" -maxdepth 2 -type l -delete
}

"$@"
