name: data-promotion
about: an operator promotes the standby of a home that is cut off; the old home saves its last writes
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
  - {at: 20s, partition: [0]}
  - {at: 45s, promote: [1]}
  - {at: 60s, heal: }
settle: 100s
end: 165s
