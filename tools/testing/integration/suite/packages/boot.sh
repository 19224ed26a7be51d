# Boots systemd in namespaces, on a copy of this machine's file system, until standard input ends.
#
# Runs in a new directory and in mount, network, IPC and UTS namespaces. The machine has the directory $FILES as /files. Nothing of it is seen outside: writes go to an
# overlay, and the kernel's settings are read-only. Only the units that a test starts run.
set -e

if [ "$1" != inside ]; then
    mount --make-rprivate /
    mkdir groups
    mount -t cgroup2 cgroup2 groups
    group=groups/urd-test-$$
    mkdir "$group"
    (
        echo "$BASHPID" > "$group/cgroup.procs"
        exec unshare --cgroup --pid --mount --fork --kill-child bash "$0" inside < /dev/null
    ) &
    cat > /dev/null
    kill -KILL $! || true
    wait
    until find "$group" -depth -type d -exec rmdir {} +; do sleep 0.05; done 2> /dev/null
    exit
fi

mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
mkdir root/files
mount --bind "$FILES" root/files
cd root
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
for directory in run dev; do mount -t tmpfs -o mode=755 tmpfs $directory; done
mkdir dev/shm dev/pts
mount -t devpts -o newinstance devpts dev/pts
ln -s pts/ptmx dev/ptmx
for device in null zero full random urandom; do
    touch dev/$device
    mount --bind /dev/$device dev/$device
done
touch dev/console
# As on a machine with one purpose: no other services, and packages may start theirs.
rm -rf etc/fstab etc/systemd/system usr/lib/systemd/system/{local-fs,multi-user,sysinit,timers}.target.wants usr/sbin/policy-rc.d
mkdir etc/systemd/system
ip link set lo up
pivot_root . .
umount --lazy .
cd /
exec env -i container=test PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --unit=basic.target
