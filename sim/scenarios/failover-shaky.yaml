name: failover-shaky
about: a standby takes over while operations on its copy fail, or end in a power cut
hosts: 3
start: running
services:
  - name: db
    on: [0]
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
  - name: app
    on: [0]
    spec: {"constraints": [{"attribute": "volume._files", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, fail-over: [0]}
  - {at: 6s, name-standby: [1]}
  - {at: 60s, crash-hosts: [0]}
  - {at: 60s, shake-copies: [1]}
  - {at: 110s, calm-copies: [1]}
  - {at: 130s, restart: kept-disk}
settle: 170s
end: 305s
