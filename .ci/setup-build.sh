#!/usr/bin/env bash
# Prepares a machine to build Holdfast: checks Rust, g++, make and libclang. Installs nothing that only tests need.
# Safe to run repeatedly.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/common.sh

rust_wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)

check_rust() {
  command -v cargo >/dev/null || fail 'cargo is missing. Install Rust from https://rustup.rs, then run this again.'
  local have
  have=$(rustc --version | awk '{ print $2 }')
  if [ "$(printf '%s\n%s\n' "$rust_wanted" "$have" | sort -V | head -n 1)" != "$rust_wanted" ]; then
    fail "Rust $have is too old, $rust_wanted or newer is needed: rustup update stable"
  fi
}

# bindgen loads libclang when librocksdb-sys is built. Only the -dev package includes the headers.
has_libclang() {
  any_file "${LIBCLANG_PATH:-/nowhere}"'/libclang*.so*' '/usr/lib/llvm-*/lib/libclang*.so*' '/usr/lib/*/libclang*.so*' &&
    any_file '/usr/lib/llvm-*/lib/clang/*/include/stddef.h' '/usr/lib/clang/*/include/stddef.h'
}

# Succeeds if any of the patterns matches a file.
any_file() {
  local pattern
  for pattern in "$@"; do
    if compgen -G "$pattern" >/dev/null; then return 0; fi
  done
  return 1
}

missing_packages() {
  local missing=()
  has_libclang || missing+=("$(libclang_package)")
  command -v g++ >/dev/null || missing+=(g++)
  command -v make >/dev/null || missing+=(make)
  printf '%s\n' "${missing[@]}"
}

libclang_package() {
  if command -v apt-cache >/dev/null && apt-cache show libclang-14-dev >/dev/null 2>&1; then
    echo libclang-14-dev
  else
    echo libclang-dev
  fi
}

# Cargo reuses artifacts that another checkout built in the same target directory if the source files look
# older, and those artifacts contain the other checkout's paths. A target directory therefore belongs to one
# checkout at a time. Compiled dependencies are retained when the owner changes.
claim_build_directories() {
  local build owner profile
  for build in "${CARGO_TARGET_DIR:-$PWD/target}" "$cache/target-planted"; do
    owner=$build/checkout
    [ "$(cat "$owner" 2>/dev/null)" != "$PWD" ] || continue
    for profile in release debug simulation; do
      [ -d "$build/$profile" ] || continue
      log "removing another checkout's artifacts from $build/$profile"
      CARGO_TARGET_DIR=$build cargo clean --quiet --profile "${profile/debug/dev}" --workspace
    done
    mkdir -p "$build"
    printf '%s\n' "$PWD" >"$owner"
  done
}

check_rust
install_packages
mkdir -p "$cache"
claim_build_directories
