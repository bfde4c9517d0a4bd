#!/bin/bash -e
# Usage: find_results.sh KEY RUN CACHE...
# Prints each workspace of the working folder KEY that has results of RUN.

key=$1 run=$2
shift 2
for cache; do
  for path in "${cache/#\~/"$HOME"}/folders/$key"-*; do
    [ ! -e "$path/results/$run" ] || printf '%s\0' "$path"
  done
done
