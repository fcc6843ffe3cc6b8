name: failover-outvoted
about: an operator asks a standby that is cut off to promote its copy; it refuses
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
  - {at: 60s, partition: [1]}
  - {at: 100s, promote-safely: [1]}
  - {at: 130s, heal: }
settle: 90s
end: 225s
faults-may-miss: true
