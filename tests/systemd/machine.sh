#!/bin/sh
# Runs shell commands as root on a simulated machine that has the package installed.
#
#   unshare --mount sh machine.sh ROOT MNT PROGRAM UNIT COMMANDS
#
# ROOT holds the machine's /etc and /var/lib, MNT is its /mnt. The mounts exist only in this namespace.
set -eu
root=$1 mnt=$2 program=$3 unit=$4 commands=$5

if [ ! -d "$root/etc" ]; then
  mkdir -p "$root/etc/holdfast" "$root/etc/pam.d" "$root/etc/systemd/system" "$root/var-lib" "$root/bin"
  printf 'root:x:0:0::/root:/bin/sh\nholdfast:x:10001:10001::/var/lib/holdfast:/usr/sbin/nologin\n' >"$root/etc/passwd"
  printf 'root:x:0:\nholdfast:x:10001:\n' >"$root/etc/group"
  printf '%s required pam_permit.so\n' auth account session >"$root/etc/pam.d/runuser"
  cp "$unit" "$root/etc/systemd/system/holdfast.service"
  install -m 755 "$(dirname "$0")/systemctl" "$root/bin/systemctl"
  touch "$root/bin/holdfast"
  chmod -R a+rX "$root/etc" "$root/var-lib" "$root/bin"
fi
mount --bind "$program" "$root/bin/holdfast"
mount --rbind "$root/bin" /usr/local/bin
mount --bind "$mnt" /mnt
mount --bind "$root/var-lib" /var/lib
mount --bind "$root/etc" /etc
cd /
exec env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin sh -ec "$commands"
