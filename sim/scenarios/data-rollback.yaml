name: data-rollback
about: hosts lose power while an update of two groups is undone with its data, and while that is undone
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
  - name: files
    on: [1]
    spec: {"constraints": [{"attribute": "volume._files", "op": "Equal", "value": "here"}]}
  - {name: web, replicas: 2}
timeline:
  - {at: 5s, name-standby: [2]}
  - {at: 30s, deploy: }
  - {at: 70s, roll-back-data: [3]}
  - {at: 70s, flicker: [0, 2]}
  - {at: 190s, roll-back-data: [3]}
  - {at: 190s, flicker: [0, 1, 2, 3]}
settle: 150s
end: 350s
