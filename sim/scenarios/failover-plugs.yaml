name: failover-plugs
about: an operator asks `whatif` before each plug is pulled, under a stack with volumes, a folder and a one-shot service
hosts: 3
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
  - name: app
    on: [0]
    spec: {"constraints": [{"attribute": "volume._files", "op": "Equal", "value": "here"}]}
  - name: web
    on: [0]
    spec: {"constraints": [{"attribute": "volume./srv/uploads", "op": "Equal", "value": "here"}]}
  - name: init
    on: [0]
    finish-after: 2s
    spec: {"restart": {"condition": "None"}, "constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 20s, pull-plug: [0]}
  - {at: 75s, restart: kept-disk}
  - {at: 85s, fail-over: [0]}
  - {at: 130s, pull-plug: [0]}
  - {at: 185s, restart: kept-disk}
  - {at: 200s, add-volume: [2]}
  - {at: 260s, pull-plug: [1]}
  - {at: 315s, restart: kept-disk}
settle: 100s
end: 420s
