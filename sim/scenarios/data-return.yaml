name: data-return
about: a new home fails after a move, and an operator returns to the old one; the later writes are listed
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 20s, move-data: [1]}
  - {at: 30s, crash-hosts: [1]}
  - {at: 65s, set-home: [0]}
  - {at: 80s, restart: kept-disk}
settle: 150s
end: 235s
