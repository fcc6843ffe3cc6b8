name: failover-power
about: a home loses power and its standby takes over; after a power cut of all hosts, the old home boots first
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
  - {at: 60s, crash-hosts: [0]}
  - {at: 100s, crash-hosts: [1, 2]}
  - {at: 105s, restart: {disk: kept-disk, hosts: [0, 2]}}
  - {at: 150s, restart: {disk: kept-disk, hosts: [1]}}
settle: 130s
end: 285s
