#!/usr/bin/env bash
# A machine for a container engine. engine.py runs this in the engine's folder, as the first process
# of new network, mount and pid namespaces. When standard input closes it ends, and the kernel ends
# all containers with it.
set -euo pipefail
[ $$ = 1 ] || { echo "$0 changes mounts and routes: only engine.py runs it" >&2; exit 2; }

mount -t tmpfs none /run
mount -t tmpfs none /dev/shm
mkdir -p lib cgroup
mount --bind lib /var/lib
# A new sysfs shows this network namespace's devices.
mount --rbind /sys/fs/cgroup cgroup
mount -t sysfs none /sys
mount --move cgroup /sys/fs/cgroup
# With cgroup v1, the containers' groups go below the test's own, and so stay within its memory.
if [ -d /sys/fs/cgroup/memory ]; then
  umount /sys/fs/cgroup/memory
  mount -t cgroup -o memory none /sys/fs/cgroup/memory
fi
# The engines would ask the machine's name server for names that they do not know.
: >resolv.conf
mount --bind resolv.conf /etc/resolv.conf
mount --make-rshared /

# There is no other device than this and the engine's bridges, so nothing outside can be reached.
ip link set lo up

[ $# = 0 ] || "$@" >daemon.log 2>&1 </dev/null &
echo started
read -r || true
