name: failover-blackout
about: all hosts lose power for nine minutes, and the home of idle data stays off; its standby takes over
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
  - {at: 20s, stop-writes: [0]}
  - {at: 120s, crash-hosts: 100%}
  - {at: 660s, restart: kept-disk}
  - {at: 660001ms, crash-hosts: [0]}
settle: 70s
end: 735s
