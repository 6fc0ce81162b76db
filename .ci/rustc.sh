#!/usr/bin/env bash
# Cargo's compiler wrapper for the workspace crates of the demo and the tests. It needs bash: dash drops environment
# variables with a hyphen, such as CARGO_BIN_EXE_holdfast-worker.

command=() incremental=()
for argument; do
  case "${previous:-} $argument" in
    "-C incremental="*) unset 'command[-1]' && incremental=(-C "$argument") && previous= && continue ;;
    "-C extra-filename="*) suffix=${argument#*=} ;;
    "--out-dir "*) directory=$argument ;;
  esac
  command+=("$argument")
  previous=$argument
done

# Incremental compilation slows the first build, which for the demo and CI is the only one. It starts with the second,
# except in `make check`, which is always followed by edits.
[[ -n ${EDIT_LOOP:-} || -e ${directory:-}/${CARGO_CRATE_NAME:-}${suffix:-}.d ]] || incremental=()

# Test binaries are not optimized. A Cargo profile cannot distinguish a library from its unit tests, which compile the
# entire crate again and run for only seconds. Exceptions: `encoding` recurses deeply, and `properties` is CPU-bound.
if [[ " $* " == *" --test "* && ${CARGO_PKG_NAME:-}/${CARGO_CRATE_NAME:-} != actors/@(encoding|properties) ]]; then
  command+=(-C opt-level=0 -C debug-assertions=off)
elif [[ $* == *" -C opt-level="* ]]; then
  # Inline only small functions and those marked #[inline].
  command+=(-C llvm-args=-inline-threshold=50)
  # Every codegen unit optimizes its own copy of each inlined function, but a single unit needs much more memory.
  [ ${#incremental[@]} -gt 0 ] || command+=(-C codegen-units=4)
fi
# The tests start thousands of commands. Without relocations, each needs a third less CPU time.
[ -z "${CARGO_BIN_NAME:-}" ] || command+=(-C relocation-model=static)
exec "${command[@]}" "${incremental[@]}"
