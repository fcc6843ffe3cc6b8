# Process 1 of a machine. It mounts the disk, makes it the root, and prints its process id as the test sees it.
# It exits when the test closes its input, or dies. The kernel then kills everything on the machine.
# With the folder of an engine, it becomes systemd instead.
set -eu
name=$1 disk=$2 site=$3 root=$4 resolver=$5 cgroup=$6 engine=${7:-}
read -r pid _ </proc/self/stat

mount -o loop,noinit_itable "$disk" "$root"
cd "$root"
mkdir -p usr .upper .work etc proc sys dev run var/{log,lib,tmp} tmp root home mnt opt srv shared old
chmod 1777 tmp var/tmp
mount -t overlay none -o "lowerdir=$site/programs:/usr,upperdir=$root/.upper,workdir=$root/.work" usr
mount --bind "$site/shared" shared
if [ ! -e etc/hostname ]; then
  for folder in bin sbin lib lib64; do ln -s usr/$folder $folder; done
  ln -s ../run var/run
  cp -a /etc/{alternatives,ld.so.cache,protocols,services,passwd,group} etc/
  cp /etc/os-release etc/
  echo "$name" >etc/hostname
  echo "127.0.0.1 localhost $name" >etc/hosts
  echo "nameserver $resolver" >etc/resolv.conf
  tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
  sync -f .
fi

mount -t tmpfs -o mode=755 none run
mount -t tmpfs -o mode=755 none dev
mkdir dev/{pts,shm,net}
for device in null zero full random urandom tty net/tun; do cp -a /dev/$device dev/$device; done
ln -s /proc/self/fd dev/fd
ln -s pts/ptmx dev/ptmx
mount -t devpts -o newinstance,ptmxmode=666 none dev/pts
mount -t proc none proc
mount -t sysfs none sys
mount --rbind /sys/fs/cgroup sys/fs/cgroup
cat /proc/sys/kernel/random/uuid >run/boot_id
mount --bind run/boot_id proc/sys/kernel/random/boot_id
[ -z "$engine" ] || prepare_systemd

pivot_root . old
cd /
umount -l /old
mount --make-rshared /
echo "$name" >/proc/sys/kernel/hostname
ip link set lo up
[ -z "$engine" ] || become_systemd
echo "$pid"
# Bash reaps orphans while it waits.
while read -r _; do :; done
