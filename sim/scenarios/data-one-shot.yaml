name: data-one-shot
about: a service that has finished does not keep the old home from becoming the standby
hosts: 2
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
  - name: init
    on: [0]
    finish-after: 2s
    spec: {"restart": {"condition": "None"}, "constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, protect: [0]}
  - {at: 25s, move-data: [1]}
settle: 70s
end: 100s
