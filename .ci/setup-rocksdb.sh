#!/usr/bin/env bash
# Provides the RocksDB archive that tests and lints link, in DIRECTORY. Safe to run repeatedly.
#
#   .ci/setup-rocksdb.sh DIRECTORY
#
# Uses conda-forge's build of the locked version, which avoids compiling RocksDB. If that cannot be installed, falls back
# to the archive that setup-build.sh compiles. The shipped binary always links the compiled archive.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/common.sh

directory=${1:?usage: .ci/setup-rocksdb.sh DIRECTORY}

# assemble_prebuilt WORK: writes static archives to WORK/lib, so that test binaries need no library from the cache.
assemble_prebuilt() (
  version=$(rocksdb_version) && cd "$1" && mkdir lib || exit
  micromamba create --yes --quiet --prefix "$1/conda" --channel conda-forge \
    "rocksdb=${version#*+}=*default" libstdcxx-devel_linux-64 >/dev/null || exit
  # That build uses three compression libraries that librocksdb-sys does not link.
  codecs=(libsnappy-dev libzstd-dev zlib1g-dev)
  apt-get download -q "${codecs[@]}" >/dev/null 2>&1 ||
    { apt-get update -q && apt-get download -q "${codecs[@]}"; } >/dev/null 2>&1 || exit
  for package in ./*.deb; do dpkg-deb --extract "$package" codecs || exit; done
  {
    echo 'create lib/librocksdb.a'
    printf 'addlib %s\n' conda/lib/librocksdb.a codecs/usr/lib/*/lib{snappy,zstd,z}.a
    echo save
  } | ar -M || exit
  # It also needs a newer C++ library than Debian 12 has. The linker searches this directory first.
  cp conda/lib/gcc/*/*/libstdc++.a lib/
)

can_use_prebuilt() { [ "$(uname -m)" = x86_64 ] && command -v micromamba >/dev/null && command -v apt-get >/dev/null; }

.ci/setup-build.sh --without-rocksdb
[ ! -s "$directory/librocksdb.a" ] || exit 0
mkdir -p "$(dirname "$directory")"
work=$(mktemp -d "$directory.XXXXXX")
trap 'rm -rf "$work"' EXIT
rm -rf "$directory"
if can_use_prebuilt && assemble_prebuilt "$work"; then
  log "installed conda-forge's RocksDB for the tests into $directory"
  mv "$work/lib" "$directory"
else
  log 'no prebuilt RocksDB (it needs micromamba and apt-get on x86-64): the tests link the compiled one'
  .ci/setup-build.sh
  ln -s "$(compiled_rocksdb_directory)" "$directory"
fi
