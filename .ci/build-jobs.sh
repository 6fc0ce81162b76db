#!/usr/bin/env bash
# Prints how many compilers to run: one per CPU and per 2.5 GB of memory, within a container's limits (cgroup v1 or v2).
# 2 GB is reserved, because the largest crates need more than their share.
set -eu

cgroup=/sys/fs/cgroup
jobs=$(nproc)

# limit AMOUNT AMOUNT_PER_JOB [RESERVE]: an amount that is not a positive number means no limit.
limit() {
  if [[ ${1:-} =~ ^[0-9]+$ ]] && ((($1 - ${3:-0}) / $2 < jobs)); then jobs=$((($1 - ${3:-0}) / $2)); fi
}

limit "$(awk '/^MemTotal:/ { print $2 }' /proc/meminfo)" 2500000 2000000
limit "$(cat $cgroup/memory.max $cgroup/memory/memory.limit_in_bytes 2>/dev/null)" 2500000000 2000000000
# shellcheck disable=SC2046 # the quota and its period
limit $(cat $cgroup/cpu.max $cgroup/cpu/cpu.cfs_{quota,period}_us 2>/dev/null)
echo $((jobs > 0 ? jobs : 1))
