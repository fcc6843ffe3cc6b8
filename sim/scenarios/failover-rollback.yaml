name: failover-rollback
about: the standby takes over during an update, and again while that is undone with its data
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
  - {name: web, replicas: 2}
timeline:
  - {at: 5s, fail-over: [0]}
  - {at: 6s, name-standby: [1]}
  - {at: 50s, deploy: }
  - {at: 50s, flicker: [0]}
  - {at: 150s, roll-back-data: [3]}
  - {at: 150s, flicker: [1]}
settle: 150s
end: 310s
faults-may-miss: true
