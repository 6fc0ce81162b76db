#!/usr/bin/env bash
# The RUSTC_WRAPPER of record.sh. Cargo does not hash these flags, so symbols keep the names of a release build.
set -euo pipefail

crate=${CARGO_CRATE_NAME:-}
if [[ " $* " != *" opt-level="[3s]" "* ]]; then
  exec "$@" # Build scripts, macros and version queries.
elif [ "$crate" = holdfast ]; then
  # rustc keeps unused functions in an instrumented binary, but some call parts of RocksDB that are not compiled.
  exec "$@" -Clto=off -Cprofile-generate -Clink-arg=-Wl,--gc-sections
elif [[ " $PROFILED_CRATES " == *" $crate "* ]]; then
  exec "$@" -Clto=off -Cprofile-generate
elif [ "$crate" = simulator ]; then
  exec "$@" -Clto=off -Cdebuginfo=0 -Copt-level=1
else
  exec "$@" -Clto=off -Cdebuginfo=0 -Copt-level=0
fi
