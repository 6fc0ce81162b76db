#!/bin/sh
# Cargo's compiler wrapper for the workspace crates of a test build.

# Every codegen unit optimizes its own copy of each inlined function. Only incremental builds need many units.
case "$*" in
  *" -C incremental="*) ;;
  *) set -- "$@" -C codegen-units=1 ;;
esac

# Compiles test binaries without optimization. A Cargo profile cannot distinguish a library from its unit tests, which
# compile the entire crate again and run for only seconds. `actors` is exempt because it tests its stack usage.
case "${CARGO_PKG_NAME:-} $* " in
  "actors "*) exec "$@" ;;
  *" --test "*) exec "$@" -C opt-level=0 -C debug-assertions=off ;;
  *) exec "$@" ;;
esac
