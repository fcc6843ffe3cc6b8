name: failover-battery
about: a home writes on without its standby and cannot disarm, until all lose power; the standby does not take over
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
  - {at: 60s, sever: [[0, 1]]}
  - {at: 200s, crash-hosts: 100%}
  - {at: 290s, free-disks: [0, 2]}
  - {at: 290s, clog: [0]}
  - {at: 300s, restart: kept-disk}
  - {at: 380s, heal: }
settle: 90s
end: 475s
