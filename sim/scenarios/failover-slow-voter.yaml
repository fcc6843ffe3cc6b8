name: failover-slow-voter
about: all hosts lose power while a takeover waits for the disk of a voter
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
  - {at: 59s, slow-disks: {hosts: [2], by: 3s}}
  - {at: 60s, crash-hosts: [0]}
  - {at: 75s, crash-hosts: [1, 2]}
  - {at: 76s, slow-disks: {hosts: [2], by: 0s}}
  - {at: 80s, restart: {disk: kept-disk, hosts: [0, 2]}}
  - {at: 150s, restart: {disk: kept-disk, hosts: [1]}}
settle: 130s
end: 285s
