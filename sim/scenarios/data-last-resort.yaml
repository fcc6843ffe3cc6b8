name: data-last-resort
about: a home and its standby lose their disks; the point on a third host outlasts its week
hosts: 5
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 10s, hasten-history: [0]}
  - {at: 20s, name-standby: [2]}
  - {at: 40s, crash-hosts: [0, 2]}
  - {at: 42s, restart: lost-disk}
  - {at: 240s, repair-data: [3]}
  - {at: 250s, protect: [3]}
settle: 60s
end: 315s
