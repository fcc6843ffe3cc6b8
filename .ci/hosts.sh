# Turns a disposable machine into three hosts with systemd. `.ci/install` sources this file.
#
# They run as root on a fresh Debian with systemd, docker.io, systemd-container, busybox-static, nftables, curl, jq and
# man-db, and need no network. The machine is host 1. Hosts 2 and 3 are systemd-nspawn copies of it without Docker.
# Host N has the address $NET.N, and all hosts see the folder $WORK/share.
# shellcheck shell=bash
[ "${1:-}" = --this-machine-is-disposable ] || { sed -n '2,/^set /s/^# \?//p' "$0"; exit 2; }
readonly WORK=/srv/hosts NET=10.79.0
status=0

step() { printf '\n== %s (%ss)\n' "$*" "$SECONDS"; }
check() { # description command...
  if "${@:2}"; then echo "ok: $1"; else echo "FAILED: $1"; status=1; fi
}
retry() { for _ in $(seq 240); do "$@" >/dev/null 2>&1 && return; sleep 0.5; done; "$@"; }
declare -A init=([1]=1)
on() { if [ "$1" = 1 ]; then "${@:2}"; else nsenter --all --target "${init[$1]}" "${@:2}"; fi; }

start_guest() {
  local root=$WORK/h$1
  mkdir -p "$root"/{upper,work,root}
  mount -t overlay overlay -o "lowerdir=$WORK/base,upperdir=$root/upper,workdir=$root/work" "$root/root"
  echo "host$1" >"$root/root/etc/hostname"
  ip netns add "h$1"
  ip link add "v$1" master hosts up type veth peer name eth0 netns "h$1"
  ip -n "h$1" address add "$NET.$1/24" dev eth0
  ip -n "h$1" link set eth0 up
  ip -n "h$1" link set lo up
  systemd-run --quiet --unit "guest$1" --slice machine.slice -p Delegate=yes systemd-nspawn --keep-unit --boot \
    --machine "host$1" --directory "$root/root" --network-namespace-path "/run/netns/h$1" --bind-ro "$WORK/share"
}

step "prepare three hosts"
mkdir -p $WORK/{share,image/bin,base/var/lib}
cp -al /usr /bin /sbin /lib* $WORK/base/
cp -a /etc $WORK/base/
cp -a /var/lib/dpkg $WORK/base/var/lib/
rm -rf $WORK/base/etc/systemd/system/*.wants $WORK/base/usr/lib/systemd/system/{docker,containerd}.*
: >$WORK/base/etc/machine-id
modprobe --all wireguard br_netfilter overlay
retry docker info
cp /bin/busybox $WORK/image/bin/
tar -C $WORK/image -c . | docker import - busybox:local
ip link add hosts up type bridge
ip address add $NET.1/24 dev hosts
iptables -I DOCKER-USER -i hosts -o hosts -j ACCEPT
for n in 2 3; do start_guest $n; done
for n in 2 3; do
  retry machinectl show "host$n"
  init[$n]=$(machinectl show --value --property Leader "host$n")
  retry on $n systemctl is-active multi-user.target
done
