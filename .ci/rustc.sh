#!/bin/sh
# Compiles test programs without optimization. A Cargo profile cannot tell a library from its unit tests, which are a
# second compilation of the whole crate and run for seconds. `actors` is the exception: it tests its use of the stack.
case "${CARGO_PKG_NAME:-} $* " in
  "actors "*) exec "$@" ;;
  *" --test "*) exec "$@" -C opt-level=0 -C debug-assertions=off ;;
  *) exec "$@" ;;
esac
