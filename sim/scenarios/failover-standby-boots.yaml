name: failover-standby-boots
about: a standby returns after half a minute, and is not armed before it gets a cut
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
  - {at: 60s, crash-hosts: [1]}
  - {at: 80s, sever: [[0, 1]]}
  - {at: 85s, restart: kept-disk}
  - {at: 130s, heal: }
settle: 100s
end: 235s
faults-may-miss: true
