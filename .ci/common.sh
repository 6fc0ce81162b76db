# Shared by the setup scripts. A script that calls install_packages must define missing_packages.
# shellcheck shell=bash

cache=${HOLDFAST_CACHE:-$HOME/.cache/holdfast}

log() { printf 'setup: %s\n' "$*" >&2; }
fail() { log "$@"; exit 1; }

# As root, installs the packages that missing_packages prints. Otherwise prints the command and exits with code 1.
install_packages() {
  local missing
  missing=$(missing_packages | tr '\n' ' ')
  missing=${missing%% }
  [ -n "${missing// /}" ] || return 0
  if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
    log "system packages are missing. Install them, then run this again:"
    log "  sudo apt-get update && sudo apt-get install -y --no-install-recommends $missing"
    exit 1
  fi
  log "installing $missing"
  apt-get update -q
  missing=$(missing_packages | tr '\n' ' ') # the updated package lists may change the names
  # shellcheck disable=SC2086 # one word per package
  DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends $missing
  missing=$(missing_packages | tr '\n' ' ')
  [ -z "${missing// /}" ] || fail "still missing after apt-get install: $missing"
}
