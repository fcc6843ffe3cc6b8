name: data-fork-no-room
about: a former standby has writes that its home has lost, and no room for their point; it keeps its copy
hosts: 5
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 15s, save-disks: [0]}
  - {at: 20s, protect: [0]}
  - {at: 40s, crash-hosts: [0, 1]}
  - {at: 42s, restart: {disk: old-disk, hosts: [0]}}
  - {at: 70s, name-standby: [2]}
  - {at: 80s, fill-to-reserve: [1]}
  - {at: 150s, restart: kept-disk}
settle: 80s
end: 235s
