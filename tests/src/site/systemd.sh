# The parts of `init.sh` for a host with systemd.

# Only these units and the installed ones exist, so that nothing touches the test machine's devices.
write_units() {
  mkdir -p etc/{units/{multi-user.target.wants,dunlin.service.d},systemd/system,docker,containerd}
  cp usr/lib/systemd/system/{sysinit,basic,multi-user,shutdown,umount,final,exit,sockets}.target etc/units
  cp usr/lib/systemd/system/{network{,-online,-pre}.target,systemd-exit.service} etc/units

  # A unit keeps the same log and the same file of its process id as a daemon of `daemons.rs`.
  track() { # daemon
    printf '%s\n' '[Service]' "StandardOutput=append:/run/logs/$1.log" \
      "ExecStartPost=sh -c 'echo \$MAINPID >/run/$1.pid'" \
      "ExecStopPost=sh -c 'echo $1 exited with status \$EXIT_STATUS; rm -f /run/$1.pid'"
  }
  describe_engine() { # daemon command setting-of-the-unit...
    printf '%s\n' '[Unit]' "${@:3}"
    track "$1"
    printf '%s\n' Type=notify Environment=PATH=/opt/engine:/usr/sbin:/usr/bin "ExecStart=/opt/engine/$2" \
      Delegate=yes KillMode=process
  }
  describe_engine containerd containerd After=network.target >etc/units/containerd.service
  # Each start of the agent would start an engine that a test has stopped.
  describe_engine engine "dockerd --containerd /run/containerd/containerd.sock --log-level warn" \
    "After=network-online.target containerd.service" Wants=containerd.service \
    'ConditionPathExists=!/run/engine.stopped' >etc/units/docker.service
  ln -s ../docker.service etc/units/multi-user.target.wants/
  track agent >etc/units/dunlin.service.d/track.conf

  printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' >etc/containerd/config.toml
  echo '{"features": {"containerd-snapshotter": true}, "exec-opts": ["native.cgroupdriver=systemd"]}' \
    >etc/docker/daemon.json
  sync -f .
}

# Runs in the new root, while the test machine's files are still visible.
prepare_systemd() {
  [ -e etc/units ] || write_units
  mkdir -p opt/engine run/logs
  mount --bind -o ro "$engine" opt/engine
  mount --bind "$(dirname "$disk")" run/logs
  touch dev/console run/logs/systemd.log
  mount --bind run/logs/systemd.log dev/console
}

# systemd sees only the host's own control group, and cannot change settings that the whole kernel shares.
become_systemd() {
  group=$(findmnt -nft cgroup2 -o TARGET)/$cgroup
  mkdir "$group"
  echo $$ >"$group/cgroup.procs"
  for settings in /proc/sys/{kernel,fs,vm}; do
    mount --rbind $settings $settings
    mount -o remount,bind,ro $settings
  done

  exec unshare --cgroup sh -ec '
    umount -l /sys/fs/cgroup
    mount -o remount,bind,ro /sys
    mount -t cgroup2 none /sys/fs/cgroup
    echo "$0"
    until ip route | grep -q default; do sleep 0.05; done
    units=/run/systemd/transient:/etc/systemd/system:/usr/local/lib/systemd/system:/etc/units
    exec env -i container=test SYSTEMD_UNIT_PATH=$units /usr/lib/systemd/systemd --system --unit=multi-user.target
  ' "$pid"
}
