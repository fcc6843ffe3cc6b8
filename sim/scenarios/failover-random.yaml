name: failover-random
about: random faults and orders hit the hosts of data that fails over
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
  - {at: 40s, shake-data: {hosts: [0, 1, 2, 3], within: 200s}}
  - {at: 245s, heal: }
  - {at: 250s, fail-over: [3]}
  # Only the next version can end a drain that it has ordered.
  - {at: 255s, roll: {hosts: 100%, within: 10s, down: 500ms, version: next}}
  - {at: 270s, undrain: [0, 1, 2, 3]}
  - {at: 310s, repair-data: [3]}
  - {at: 340s, repair-data: [3]}
settle: 160s
end: 505s
faults-may-miss: true
