#!/bin/bash -e
# Usage: receive.sh FOLDER <ARCHIVE
# Unpacks files on a host that cannot use rsync.

mkdir -p "$1"
tar -xpo -C "$1" -f -
