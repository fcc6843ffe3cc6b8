name: failover-battery
about: a home and a voter write on during a blackout and cannot disarm; the standby does not take over afterwards
hosts: 3
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, fail-over: [0]}
  - {at: 6s, name-standby: [1]}
  - {at: 59s, fill-disks: [0, 2]}
  - {at: 60s, crash-hosts: [1]}
  - {at: 200s, crash-hosts: [0, 2]}
  - {at: 290s, free-disks: [0, 2]}
  - {at: 300s, restart: {disk: kept-disk, hosts: [1, 2]}}
  - {at: 380s, restart: kept-disk}
settle: 90s
end: 475s
