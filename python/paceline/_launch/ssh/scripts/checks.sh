#!/bin/bash -e
# Usage: checks.sh ENVS FUNCTION ARGUMENT...
# Tries on a host what a script may need. It runs with the variables of the workers.
# A function that begins with try_ prints nothing if all is well. Otherwise it prints the fault.

# has_gpu: prints "yes" if a worker may get a GPU.
has_gpu() {
  if [ -n "${CUDA_VISIBLE_DEVICES-all}" ] && { [ -e /dev/kfd ] || nvidia-smi -L >/dev/null; }; then echo yes; fi
}

# try_gpu PYTHON: prints PyTorch's version if it sees no GPU.
try_gpu() {
  "$1" -c 'import torch; torch.cuda.is_available() or print(torch.__version__)' || true
}

# lacks_compiler PYTHON: prints "yes" if Triton is installed, and would find no C compiler.
lacks_compiler() {
  if [ -z "$CC" ] && ! command -v gcc clang >/dev/null && has_triton "$1"; then echo yes; fi
}

# try_triton PYTHON: runs a kernel on each GPU. Triton reads a kernel's source from its file.
try_triton() {
  has_triton "$1" || return 0
  cat >kernel.py <<'END'
import torch, triton, triton.language as tl

@triton.jit
def store_one(pointer):
    tl.store(pointer, 1.0)

for gpu in range(torch.cuda.device_count()):
    torch.cuda.set_device(gpu)
    number = torch.zeros(1, device="cuda")
    store_one[(1,)](number)
    assert number.item() == 1, "the kernel's result is wrong"
END
  TRITON_CACHE_DIR=$PWD error_of "$1" kernel.py  # A cached kernel would hide a missing compiler.
}

# try_import PYTHON MODULE: an extension of PyTorch finds its libraries only after PyTorch has loaded them.
try_import() {
  error_of "$1" -c 'import importlib, sys, torch; importlib.import_module(sys.argv[1])' "$2"
}

# name_build_tools PYTHON: prints the command that installs a C compiler and Python's headers, unless both work.
name_build_tools() {
  headers=$("$1" -c 'import sysconfig; print(sysconfig.get_path("include", "posix_prefix"))')
  echo '#include <Python.h>' >empty.c
  if "${CC:-$(command -v gcc || echo clang)}" -shared -fPIC -I"$headers" empty.c -o empty.so >&2; then return; fi
  python=${headers##*/}  # Such as python3.11.
  [ ! -e "$headers/Python.h" ] || python=
  if command -v dnf >/dev/null; then
    echo "sudo dnf install gcc${python:+ $python-devel}"
  else
    echo "sudo apt install gcc libc6-dev${python:+ $python-dev}"
  fi
}

has_triton() {
  "$1" -c 'import importlib.util, sys; sys.exit(not importlib.util.find_spec("triton"))'
}

# error_of COMMAND...: prints why the command fails. A compiler's own error says more than the exception that follows it.
error_of() {
  timeout --foreground -k 5 300 "$@" >log 2>&1 && return
  code=$?
  case $code in
    1) grep -am1 -E ' error: |ld: cannot' log || tac log | grep -am1 -E '^[A-Za-z_.]+(Error|Exception)' || echo "failed: $(tail -n 1 log)" ;;
    124) echo "no result within 300 s" ;;
    *) echo "exit code $code" ;;
  esac | cut -c -300
}

# Triton loads what it compiles, and /tmp may forbid that. So the checks work in the cache.
scratch=$(mktemp -d "$1/part-XXXXXXXX")
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"
"${@:2}"
