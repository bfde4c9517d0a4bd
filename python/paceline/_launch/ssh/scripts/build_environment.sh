#!/bin/bash -e
# Usage: build_environment.sh ENTRY UV PYTHON_VERSION DOWNLOADS BUILD <PINS
# Builds a virtual environment in the folder ENTRY. PINS are the lines of Packages.pins. Each line of the output is a note for the user.
# BUILD is the build of PyTorch that compiled packages expect, such as cu128. It may be empty.
# shellcheck disable=SC2013  # A pin is one word. In a `while read` loop, a build could consume the list.

entry=$1 uv=$2 version=$3 downloads=$4 build=$5
fail() {
  echo "$1, or name an existing environment with --remote-python" >&2
  find "$entry" -mindepth 1 ! -name .build-lock -delete
  exit 1
}
add() { "$uv" pip install --quiet --python "$entry/bin/python" "$@"; }
# Returns 1 if the fault lies with the package.
try() {
  timeout "${seconds:-0}" "$uv" pip install --quiet --python "$entry/bin/python" "$@" 2>error &
  wait $! && return
  [ $? = 124 ] && return 1
  grep -qE 'No solution found|Failed to (download and )?build' error && ! grep -qE 'No space left|quota exceeded' error && return 1
  fail "$(cat error); check its disk and network"
}
leave_out() { echo "$1" >>left-out; cat error >>left-out.log; }
has_nvidia_gpu() { [ -n "${CUDA_VISIBLE_DEVICES-all}" ] && nvidia-smi -L >/dev/null 2>&1; }
# uses_gpu PYTHON: another user may have filled the GPU, which is no fault of PyTorch.
uses_gpu() { "$1" -c 'import torch; torch.ones(1, device="cuda")' 2>error || grep -qE 'out of memory|busy or unavailable' error; }
# The libraries of two CUDA versions overwrite each other. So the trial has its own environment, and uv caches its downloads.
build_works() {
  "$uv" venv --quiet --no-project --python bin/python trial 2>error &&
    "$uv" pip install --quiet --python trial/bin/python -r first.txt --torch-backend "$build" 2>error &&
    uses_gpu trial/bin/python
}
trap 'kill $!; exit 1' TERM  # timeout has its own process group.
mkdir -p "$entry" && cd "$entry"
exec 9>.build-lock  # uv itself locks .lock.
flock 9
[ ! -e .done ] || [ ! -x bin/python ] || exit 0
rm -rf .done ./*
cat >pins
for kind in torch index system; do sed -n "s/^$kind //p" pins >$kind.txt; done

# Nothing bounds uv's default cache, but this folder expires like the environments.
if [ "$("$uv" cache dir)" = "${XDG_CACHE_HOME:-$HOME/.cache}/uv" ]; then
  mkdir -p "$downloads" && touch "$downloads"
  export UV_CACHE_DIR="$downloads"
fi
create() { "$uv" venv --quiet --no-project --allow-existing --python "$version" "$@" "$entry"; }
create || fail "uv cannot get Python $version; install it there"
# Triton needs Python's headers. A distribution's Python often lacks them, and uv's own has them. checks.sh reports a failure.
if has_nvidia_gpu || [ -e /dev/kfd ]; then
  [ -e "$(bin/python -c 'import sysconfig; print(sysconfig.get_path("include"))')/Python.h" ] || create --managed-python || true
fi

# PyTorch comes first, because other packages build against it.
sed -n '/^torch==/p' torch.txt >first.txt
set -- -r first.txt --excludes index.txt
no_torch="PyTorch cannot be installed; set an index or torch-backend in uv.toml there"
settings=$(cat "${UV_CONFIG_FILE:-${XDG_CONFIG_HOME:-$HOME/.config}/uv/uv.toml}" /etc/uv/uv.toml 2>/dev/null || true)
if [ -n "$UV_TORCH_BACKEND" ] || echo "$settings" | grep -q '^ *torch-backend'; then
  add "$@" || fail "$no_torch"
else
  backend=auto
  if [ -n "$build" ] && has_nvidia_gpu; then
    if build_works; then
      backend=$build
    else
      echo "cannot use PyTorch for $build, which your compiled packages expect ($(grep -m1 -i 'error:' error || tail -n 1 error))"
    fi
    rm -rf trial
  fi
  if add "$@" --torch-backend "$backend" 2>/dev/null; then
    set -- "$@" --torch-backend "$backend"
  else
    add "$@" || fail "$no_torch"
    echo "got no PyTorch from PyTorch's own index, and has the build of its usual index"
  fi
  checks_gpu=yes
fi
for pin in $(grep -v ^torch== torch.txt); do try "$@" "$pin" || leave_out "$pin"; done

# The list is complete, so uv resolves nothing. Versions that contradict each other then work as they do on the first machine.
# Conda and Linux distributions have many packages that are on no index, so they get a list of their own.
failed=
for list in index.txt system.txt; do
  try --no-deps -r $list || for pin in $(cat $list); do try --no-deps "$pin" || failed+=" $pin"; done
done
# These builds now see PyTorch. A compilation of hours must not hold up the host.
for pin in $failed; do seconds=900 try --no-deps --no-build-isolation "$pin" || leave_out "$pin"; done

if [ -n "$checks_gpu" ] && has_nvidia_gpu && ! uses_gpu bin/python; then
  fail "this version of PyTorch cannot use the GPU ($(tail -n 1 error)); update the driver, set torch-backend in uv.toml there"
fi
sync -f .
touch .done
