#!/usr/bin/env bash
# Cargo's compiler wrapper for the workspace crates of a test build. It needs bash: dash drops environment variables
# with a hyphen, such as CARGO_BIN_EXE_holdfast-worker.

# Every codegen unit optimizes its own copy of each inlined function. Only incremental builds need many units.
[[ $* == *" -C incremental="* ]] || set -- "$@" -C codegen-units=1
# Inline only small functions and those marked #[inline].
set -- "$@" -C llvm-args=-inline-threshold=50

# Test binaries are not optimized. A Cargo profile cannot distinguish a library from its unit tests, which compile the
# entire crate again and run for only seconds. Two are exempt: `bytes` recurses deeply, and `properties` is CPU-bound.
case "${CARGO_PKG_NAME:-}/${CARGO_CRATE_NAME:-} $* " in
  "actors/bytes "* | "actors/properties "*) exec "$@" ;;
  *" --test "*) exec "$@" -C opt-level=0 -C debug-assertions=off ;;
  *) exec "$@" ;;
esac
