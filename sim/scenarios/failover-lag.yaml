name: failover-lag
about: a standby that has fallen behind does not take over, although its home could not disarm it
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
  - {at: 59s, fill-disks: [0]}
  - {at: 60s, sever: [[0, 1]]}
  - {at: 150s, crash-hosts: [0]}
  - {at: 200s, heal: }
  - {at: 200s, free-disks: [0]}
  - {at: 201s, restart: {disk: kept-disk, hosts: [0]}}
settle: 130s
end: 335s
