name: failover-two-moves
about: after two moves in a row, a former home is the standby, and takes over
hosts: 3
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, fail-over: [0]}
  - {at: 30s, move-data: [1]}
  - {at: 55s, move-data: [2]}
  - {at: 90s, crash-hosts: [2]}
settle: 45s
end: 140s
