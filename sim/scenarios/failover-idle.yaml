name: failover-idle
about: a home whose data was idle returns after a takeover, and sets nothing aside
hosts: 3
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, fail-over: [0]}
  - {at: 6s, name-standby: [1]}
  - {at: 40s, stop-writes: [0]}
  - {at: 60s, crash-hosts: [0]}
  - {at: 100s, restart: kept-disk}
settle: 50s
end: 155s
