name: failover-blackout
about: all hosts lose power for ten minutes and the home stays off; its standby takes over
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
  - {at: 60s, crash-hosts: [0, 1, 2]}
  - {at: 660s, restart: {disk: kept-disk, hosts: [1, 2]}}
settle: 70s
end: 735s
