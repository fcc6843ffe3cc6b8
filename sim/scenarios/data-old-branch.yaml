name: data-old-branch
about: a home returns to the snapshot of a fork, whose mark is higher than that of its standby
hosts: 5
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 15s, crash-hosts: [1]}
  - {at: 16s, name-standby: [2]}
  - {at: 150s, save-disks: [0]}
  - {at: 151s, crash-hosts: [0, 2]}
  - {at: 152s, restart: {disk: kept-disk, hosts: [1]}}
  - {at: 165s, promote: [1]}
  - {at: 175s, name-standby: [3]}
  - {at: 176s, stop-writes: [0, 1]}
  - {at: 180s, restart: {disk: kept-disk, hosts: [0]}}
  - {at: 220s, move-data: [0]}
  - {at: 245s, crash-hosts: [0]}
  - {at: 247s, restart: {disk: old-disk, hosts: [0]}}
  - {at: 270s, repair-data: [3]}
  - {at: 280s, restart: kept-disk}
settle: 130s
end: 415s
