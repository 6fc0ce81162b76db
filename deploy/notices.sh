#!/usr/bin/env bash
# Prints the licences of all libraries compiled into both binaries. Each text appears once, with its crates.
set -euo pipefail
shopt -s nullglob
export LC_ALL=C
cd "$(dirname "$0")/.."
cargo=${CARGO:-cargo}
rule=$(printf '%080d' 0 | tr 0 -)

in_both_workspaces() { "$cargo" "$@" --manifest-path node/Cargo.toml && "$cargo" "$@" --manifest-path node/worker/Cargo.toml; }

host=$(rustc -vV | sed -n 's/^host: //p')
manifests=$(in_both_workspaces metadata --locked --format-version 1 --filter-platform "$host" |
  grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4)
# Lines of "name vVERSION|licence", excluding build and test dependencies. Workspace crates show a path and are
# dropped.
crates=$(in_both_workspaces tree --locked --edges normal,no-proc-macro --prefix none --format '{p}|{l}' |
  grep -v -e ' (/' -e '^$' | sed 's/ (\*)$//' | sort -u)

declare -A users file_of
digests=()
printf 'Holdfast contains these libraries, under their licences. Their source code is at https://crates.io.\n\n'
while IFS='|' read -r package licence; do
  name=${package% *} version=${package##* v}
  printf '%s %s: %s\n' "$name" "$version" "${licence:-see below}"
  manifest=$(grep -m 1 -F -e "/$name-$version/Cargo.toml" -e "/$name/Cargo.toml" <<<"$manifests") ||
    { echo "notices: failed to find the sources of $package" >&2; exit 1; }
  # Also search one level down, for C and C++ sources that a crate bundles.
  for file in "${manifest%/*}"/* "${manifest%/*}"/*/*; do
    base=${file##*/}
    [[ ${base,,} =~ ^(licen[cs]e|copying|notice|copyright)([-_.].*)?$ && $base != *.rs && -f $file ]] || continue
    digest=$(tr -d '[:space:]' <"$file" | sha256sum)
    [ -n "${file_of[$digest]:-}" ] || { digests+=("$digest"); file_of[$digest]=$file; }
    users[$digest]+="${users[$digest]:+, }$name $version"
  done
done <<<"$crates"

for digest in "${digests[@]}"; do
  printf '\n%s\n%s\n\n%s\n' "$rule" "${users[$digest]}" "$(cat "${file_of[$digest]}")"
done

# The console's HTML ends with a comment that contains the licences of its libraries.
start=$(grep -abo '<!--' console/dist/index.html | tail -n 1 | cut -d : -f 1)
comment=$(tail -c "+$((start + 5))" console/dist/index.html)
printf '\n%s\n%s\n' "$rule" "${comment%-->*}"
