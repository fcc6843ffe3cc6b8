name: failover-arming
about: a home is cut off before its containers have their guards, so nothing may take over
hosts: 3
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 59s, lose-commands: {hosts: [0], time: 5s}}
  - {at: 60s, fail-over: [0]}
  - {at: 63s, clog: [0]}
  - {at: 63s, crash-agents: [0]}
  - {at: 90s, restart: {disk: kept-disk, hosts: [0]}}
  - {at: 120s, heal: }
settle: 130s
end: 255s
