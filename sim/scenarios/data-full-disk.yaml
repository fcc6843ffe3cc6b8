name: data-full-disk
about: data moves off a disk that has no room for a point, and frees its room there
hosts: 3
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, protect: [0]}
  - {at: 20s, fill-to-reserve: [0]}
  - {at: 25s, move-data: [1]}
settle: 120s
end: 150s
