name: data-random
about: random faults and orders hit the hosts that have data; then an operator applies the remedies
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
  - name: app
    on: [0]
    spec: {"constraints": [{"attribute": "volume._files", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 15s, shake-data: {hosts: [0, 1, 2], within: 200s}}
  - {at: 120s, deploy: }
  - {at: 220s, protect: [3]}
  - {at: 240s, repair-data: [3]}
  - {at: 270s, repair-data: [3]}
  - {at: 300s, repair-data: [3]}
  - {at: 330s, repair-data: [3]}
  - {at: 360s, repair-data: [3]}
settle: 150s
end: 515s
faults-may-miss: true
