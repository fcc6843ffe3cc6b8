name: failover-restore-loss
about: the home loses power for good while a restore has been fetching its point for minutes, and no operator helps
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, fail-over: [0]}
  - {at: 6s, name-standby: [1]}
  - {at: 50s, deploy: }
  - {at: 85s, stall-restores: [0]}
  - {at: 90s, restore: [3]}
  - {at: 210s, crash-hosts: [0]}
settle: 60s
end: 275s
