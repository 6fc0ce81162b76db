# The steps of `holdfast cluster install` on a host. Runs as root, and every step can be repeated.
set -eu
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
config=/etc/holdfast/node.toml
cd /

fail() { echo "$*" >&2; exit 1; }
make_work_dir() { work=$(mktemp -d); trap 'rm -rf "$work"' EXIT; }

case $1 in
  inspect)
    [ -d /run/systemd/system ] || fail "the host does not run systemd"
    echo
    if command -v holdfast >/dev/null; then echo holdfast:installed; fi
    if [ -e $config ]; then echo holdfast:config; cat $config; fi
    ;;
  package)
    command -v apt-get >/dev/null || fail "the host has no apt-get; install the tarball there, and omit --package"
    make_work_dir
    cat >"$work/holdfast.deb"
    [ "$(dpkg-deb --field "$work/holdfast.deb" Package)" = holdfast ] || fail "--package is not the .deb of Holdfast"
    chmod -R a+rX "$work"
    export DEBIAN_FRONTEND=noninteractive
    install_package() {
      apt-get install -qy --no-remove -o DPkg::Lock::Timeout=120 -o Dpkg::Options::=--force-confold "$work/holdfast.deb"
    }
    # A new machine may have no package lists yet.
    install_package >&2 || { apt-get update -q && install_package; } >&2
    ;;
  configure)
    [ ! -e $config ] || fail "$config has appeared meanwhile; two nodes may have the same host"
    # The tarball creates neither the user nor the directories.
    getent passwd holdfast >/dev/null ||
      useradd --system --user-group --home-dir /var/lib/holdfast --shell /usr/sbin/nologin holdfast
    [ -d /var/lib/holdfast ] || install -d -m 700 -o holdfast -g holdfast /var/lib/holdfast
    install -d -m 750 -g holdfast /etc/holdfast
    make_work_dir
    tar -xmf - -C "$work"
    # The unit keeps the host file where the node can write it.
    if [ -e "$work/node.host" ]; then
      install -d -m 700 -o holdfast -g holdfast /var/lib/holdfast-host
      [ -e /var/lib/holdfast-host/node.host ] || install -m 600 -o holdfast -g holdfast "$work/node.host" /var/lib/holdfast-host/
      rm "$work/node.host"
    fi
    # node.toml gets its name last, so a host that has one is completely configured.
    rm -f $config.new
    mv "$work/node.toml" "$work/node.toml.new"
    # A root key that is left on the host may be the only copy.
    install --compare --backup=numbered -m 640 -g holdfast "$work"/* /etc/holdfast/
    runuser -u holdfast -- env HOLDFAST_NODE_DATA_DIR=/var/lib/holdfast/data holdfast config check $config.new >&2
    sync -f /etc/holdfast
    mv $config.new $config
    systemctl daemon-reload
    ;;
  start)
    if systemctl --quiet is-failed holdfast; then systemctl reset-failed holdfast; fi
    # The node may wait for the others, which start later.
    systemctl enable --now --no-block holdfast
    ;;
  await)
    end=$(($(date +%s) + $3))
    until reason=$(holdfast probe ready --url "$2" 2>&1) && systemctl --quiet is-active holdfast; do
      if systemctl --quiet is-failed holdfast || [ "$(date +%s)" -ge $end ]; then
        journalctl --unit holdfast --lines 12 --output cat >&2 || true
        fail "$reason"
      fi
      sleep 1
    done
    ;;
esac
