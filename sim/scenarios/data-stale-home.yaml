name: data-stale-home
about: homes return with an old disk or an empty mount point; they start and overwrite nothing
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
  - name: app
    on: [0]
    spec: {"constraints": [{"attribute": "volume._files", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 15s, save-disks: [0]}
  - {at: 20s, protect: [0]}
  - {at: 25s, crash-hosts: [0]}
  - {at: 27s, restart: old-disk}
  - {at: 45s, set-home: [0]}
  - {at: 64500ms, move-data: [2]}
  - {at: 65s, crash-hosts: [0]}
  - {at: 67s, restart: empty-mount}
  - {at: 85s, promote: [2]}
  - {at: 90s, name-standby: [0]}
  - {at: 100s, crash-hosts: [1]}
  - {at: 102s, restart: kept-disk}
settle: 160s
end: 265s
