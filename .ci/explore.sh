#!/usr/bin/env bash
# Runs the randomized tests with seeds that CI does not use, and saves each failure. Run it with `make explore`.
#
#   .ci/explore.sh SIMULATE SEED COUNT
set -euo pipefail
cd "$(dirname "$0")/.."

simulate=$1 seed=$2 count=$3
if ! [[ "$seed $count" =~ ^[1-9][0-9]{0,17}\ [1-9][0-9]{0,8}$ ]]; then
  echo "explore: SEED and COUNT must be positive integers, not '$seed' and '$count'" >&2
  exit 2
fi
if ! command -v python3 >/dev/null; then
  echo 'explore: the test runner needs python3' >&2
  exit 2
fi
failures=explore-failures/$seed
mkdir -p "$failures"
status=0

# explore NAME COMMAND…: keeps the output if the command fails.
explore() {
  local log=$failures/$1.log
  shift
  if { echo "$*" && "$@"; } 2>&1 | tee "$log"; then rm "$log"; else status=1; fi
}

options=(--seeds "$seed-$((seed + count - 1))" --save "$failures")
explore cluster "$simulate" "${options[@]}"
explore stamps "$simulate" "${options[@]}" --stamps
explore edge "$simulate" "${options[@]}" --edge
explore properties env HOLDFAST_SEED="$seed" python3 .ci/tests.py --seed "$seed" --only '[!t]*'

rmdir --parents --ignore-fail-on-non-empty "$failures"
[ $status -eq 0 ] || echo "explore: saved the failures in $failures; repeat with: make explore SEED=$seed COUNT=$count" >&2
exit $status
