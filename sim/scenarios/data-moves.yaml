name: data-moves
about: data moves, changes its standby and is restored; no write is lost, and no fault of a standby stops it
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
  - {at: 20s, crash-hosts: [2]}
  - {at: 21s, name-standby: [2]}
  - {at: 90s, restart: kept-disk}
  - {at: 110s, clog: [2]}
  - {at: 190s, heal: }
  - {at: 200s, move-data: [3]}
  - {at: 200100ms, cancel-move: [3]}
  - {at: 210s, move-data: [3]}
  - {at: 230s, restore: [0]}
settle: 90s
end: 325s
