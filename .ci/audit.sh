#!/usr/bin/env bash
# Checks the locked crates against the RustSec database in HOLDFAST_ADVISORY_DB, without using the network.
set -euo pipefail

database=${HOLDFAST_ADVISORY_DB:-}
if [ -z "$database" ]; then
  echo 'advisories: not checked; set HOLDFAST_ADVISORY_DB to a clone of the RustSec advisory database'
  exit 0
fi
if ! compgen -G "$database/crates/*/RUSTSEC-*.md" >/dev/null; then
  echo "advisories: not checked; $database contains no advisories" >&2
  exit 65
fi
database=$(realpath "$database")
cd "$(dirname "$0")/.."
PATH=$PATH:${HOLDFAST_CACHE:-$HOME/.cache/holdfast}/cargo-audit/bin
if ! command -v cargo-audit >/dev/null; then
  echo 'advisories: not checked; cargo-audit is missing: run make setup' >&2
  exit 69
fi

newest=$(grep -rhoP '^date = "\K[0-9-]+' "$database/crates" | sort | tail -n 1)
echo "advisories: the newest in the database is from $newest, $((($(date +%s) - $(date -d "$newest" +%s)) / 86400)) days ago"
mapfile -t accepted < <(grep -oP '^ *\{ id = "\KRUSTSEC-[0-9-]+' deny.toml)
status=0
for lock in Cargo.lock node/worker/Cargo.lock; do
  cargo-audit audit --db "$database" --no-fetch --stale --file "$lock" "${accepted[@]/#/--ignore=}" || status=1
done
[ "$status" != 0 ] || echo 'advisories: no known vulnerability, apart from the exceptions in deny.toml'
exit "$status"
