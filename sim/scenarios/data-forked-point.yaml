name: data-forked-point
about: a home and its standby both return to snapshots; a point on a third host has the newest writes
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 15s, save-disks: [0, 2]}
  - {at: 30s, name-standby: [2]}
  - {at: 120s, crash-hosts: [0, 2]}
  - {at: 122s, restart: old-disk}
settle: 110s
end: 237s
