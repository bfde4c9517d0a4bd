#!/bin/bash -e
# Usage: hold.sh CACHE own|borrowed
# Prints five lines for Host.connect, and then answers each heartbeat until none comes for 30 s.
# An empty CACHE means the default. A borrowed connection is the user's own ControlMaster, which must stay open.

cache=${1:-${XDG_CACHE_HOME:-$HOME/.cache}}/paceline
cache=${cache/#\~/"$HOME"}
# shellcheck disable=SC2174  # Only the cache must be private, and not its parents.
if ! mkdir -p -m 700 "$cache" || [[ -n $1 && ! -O $cache ]]; then
  echo "$cache is not yours; name another cache in --on hosts.toml" >&2
  exit 1
fi
printf '%s\n' "$cache" "$HOME" "${SSH_CONNECTION%% *}" "$(rsync --version &>/dev/null && echo yes)" $$
while read -r -t 30; do echo; done
# After a network failure, this connection's sshd would keep the tunnel's port for hours.
if [ "$2" = own ] && grep -q ^sshd /proc/$PPID/comm; then kill $PPID; fi
