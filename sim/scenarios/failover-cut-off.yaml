name: failover-cut-off
about: a home is cut off while its agent is dead; its containers pause before the standby takes over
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
  - {at: 60s, clog: [0]}
  - {at: 60s, crash-agents: [0]}
  - {at: 90s, restart: {disk: kept-disk, hosts: [0]}}
  - {at: 120s, heal: }
settle: 130s
end: 255s
