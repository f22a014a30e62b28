#!/bin/bash
# machine.sh NAME COMMAND...: runs a command as if on its own machine, with its own cgroups, processes, network and
# mounts. Of the kernel's settings, it can change only those of its network. Needs cgroup v1 with v2 beside it.
source "$(dirname "$0")/common.sh"

# Moves this process to a new child of each of its cgroups, so that the limits above still apply. Prints the paths.
enter_child_cgroups() {
  local controller path parent child
  while IFS=: read -r _ controller path; do
    controller=${controller#name=}
    parent=/sys/fs/cgroup/${controller:-unified}$path
    child=$parent/kubernetes-$name-$$
    mkdir "$child"
    echo "$child"
    if [ "$controller" = cpuset ]; then
      cat "$parent/cpuset.cpus" >"$child/cpuset.cpus"
      cat "$parent/cpuset.mems" >"$child/cpuset.mems"
    fi
    # By default, all processes of a cgroup together would get as much CPU time as one process outside it.
    if [ -e "$child/cpu.shares" ]; then echo 10240 >"$child/cpu.shares"; fi
    echo $$ >"$child/cgroup.procs"
  done <<<"$(cat /proc/$$/cgroup)"
}

mount_cgroups() {
  local controller
  mount -t sysfs -o ro sysfs /sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  while IFS=: read -r _ controller _; do
    case $controller in
      "") mount --mkdir -t cgroup2 cgroup2 /sys/fs/cgroup/unified ;;
      name=*) mount --mkdir -t cgroup -o "none,$controller" cgroup "/sys/fs/cgroup/${controller#name=}" ;;
      *) mount --mkdir -t cgroup -o "$controller" cgroup "/sys/fs/cgroup/$controller" ;;
    esac
  done <<<"$(cat /proc/$$/cgroup)"
}

mount_private_directories() {
  local directory
  mount -t tmpfs -o mode=755 tmpfs /run
  mount -t tmpfs tmpfs /opt
  for directory in lib log; do
    mkdir -p "$STATE/$name/$directory"
    mount --bind "$STATE/$name/$directory" "/var/$directory"
  done
}

if [ "$1" != --isolated ]; then
  name=$1
  enter_child_cgroups >"$STATE/$name.cgroups"
  echo $$ >"$STATE/$name.pid"
  exec unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc \
    catatonit -- "$0" --isolated "$@"
fi

name=$2
mount_cgroups
mount --bind /proc/sys /proc/sys
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,ro /proc/sys
mount_private_directories
hostname "$name"
ip link set lo up
echo 1 >/proc/sys/net/ipv4/ip_forward
exec "${@:3}"
