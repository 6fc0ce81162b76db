#!/usr/bin/env bash
# Prints the licences of all libraries that are compiled into the program: each text once, with its crates.
set -euo pipefail
shopt -s nullglob
export LC_ALL=C
cd "$(dirname "$0")/.."
cargo=${CARGO:-cargo}
rule=$(printf '%080d' 0 | tr 0 -)

host=$(rustc -vV | sed -n 's/^host: //p')
manifests=$("$cargo" metadata --locked --format-version 1 --filter-platform "$host" |
  grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4)
# "name vVERSION|licence", without build tools and test dependencies. The workspace's own crates show a path.
crates=$("$cargo" tree --locked -p holdfast --edges normal,no-proc-macro --prefix none --format '{p}|{l}' |
  grep -v ' (/' | sed 's/ (\*)$//' | sort -u)

declare -A users file_of
digests=()
printf 'Holdfast contains these libraries, under their licences:\n\n'
while IFS='|' read -r package licence; do
  name=${package% *} version=${package##* v}
  printf '%s %s: %s\n' "$name" "$version" "${licence:-see below}"
  manifest=$(grep -m 1 -F -e "/$name-$version/Cargo.toml" -e "/$name/Cargo.toml" <<<"$manifests") ||
    { echo "notices: the sources of $package were not found" >&2; exit 1; }
  # One level down are the C and C++ sources that a crate bundles.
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

# The console's page ends with a comment that holds the licences of its own libraries.
start=$(grep -abo '<!--' console/dist/index.html | tail -n 1 | cut -d : -f 1)
comment=$(tail -c "+$((start + 5))" console/dist/index.html)
printf '\n%s\n%s\n' "$rule" "${comment%-->*}"
