#!/bin/bash -e
# Usage: prologue.sh HOLDER
# Runs before every other script, in the same shell. HOLDER is the process ID of hold.sh, or empty for hold.sh itself.

holder=$1
printf '\0'  # Marks the end of whatever the login has printed.
PATH=$PATH:/usr/lib/wsl/lib  # Over SSH, WSL2 lacks nvidia-smi in PATH, and uv then chooses PyTorch for the CPU.

# Without a terminal, sshd sends no signal when the connection ends.
# So this loop ends the script's processes if the script has lost its parent, or if hold.sh has ended.
(while grep -q "^PPid:.$PPID$" /proc/$$/status && [ -e "/proc/${holder:-$$}/cwd" ]; do sleep 1; done
 [ ! -e /proc/$$/cwd ] || kill 0) </dev/null &>/dev/null & disown
