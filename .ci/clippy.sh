#!/usr/bin/env bash
# Like rustc.sh, but compiles with Clippy and fails on any warning.
exec "$(dirname "$0")/rustc.sh" clippy-driver "$@" -D warnings
