#!/bin/bash -e
# Usage: probes.sh FUNCTION ARGUMENT...
# Examines a host for probes.py and doctor.py, and changes nothing.

# try_port IP PORT: prints "open" if the host can connect within 2 s.
# shellcheck disable=SC2016  # The inner bash expands the arguments.
try_port() {
  if timeout 2 bash --norc -c ': <"/dev/tcp/$0/$1"' "$@"; then echo open; fi
}

# dial IP PORT: prints the kernel's line about a new connection, and keeps that connection until standard input ends.
dial() {
  { grep -shm1 " $(readlink /proc/self/fd/3 | tr -cd 0-9) " /proc/net/tcp* || echo; cat; } 3<"/dev/tcp/$1/$2" || true
}

# Prints "INDEX, UUID, NAME" for each GPU, and "busy UUID" for each process of another user.
# In a container, the processes of other containers have no entry in /proc. WSL2 lists its display server without a size.
list_gpus() {
  query() { timeout 20 nvidia-smi "--query-$1" --format=csv,noheader,nounits || true; }
  [ -z "${CUDA_VISIBLE_DEVICES+set}" ] || echo chosen
  query gpu=index,uuid,name
  query compute-apps=gpu_uuid,pid,used_memory | while IFS=', ' read -r gpu pid size; do
    [ -O "/proc/$pid" ] || [ "$size" = '[N/A]' ] || echo "busy $gpu"
  done
}

# free_bytes FOLDER
free_bytes() {
  df -B1 --output=avail "$1" | tail -n 1
}

"$@"
