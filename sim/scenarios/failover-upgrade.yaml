name: failover-upgrade
about: the agents of hosts with armed data restart one by one as in an upgrade, and a home is lost half-way
hosts: 3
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
  - {at: 5s, fail-over: [0]}
  - {at: 6s, name-standby: [2]}
  - {at: 25s, name-standby: [1]}
  - {at: 60s, restart-cleanly: [0]}
  - {at: 110s, pull-plug: [0]}
  - {at: 165s, restart: kept-disk}
  - {at: 200s, restart-cleanly: [2]}
  - {at: 220s, restart-cleanly: [1]}
settle: 100s
end: 325s
