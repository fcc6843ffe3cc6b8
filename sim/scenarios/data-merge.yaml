name: data-merge
about: two groups become one, which cannot reach the standby; that keeps both copies
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
  - name: app
    on: [1]
    spec: {"constraints": [{"attribute": "volume._files", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [2]}
  - {at: 20s, sever: [[0, 2]]}
  # Each order is about a random volume.
  - {at: 21s, move-data: [0]}
  - {at: 22s, move-data: [0]}
  - {at: 23s, move-data: [0]}
  - {at: 120s, heal: }
settle: 90s
end: 215s
faults-may-miss: true
