name: data-fork
about: a home returns with an old disk while its standby is down, and takes another; the first sets its writes aside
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
  - {at: 150s, restart: kept-disk}
settle: 80s
end: 235s
