name: failover-deploy
about: a home is cut off during a deploy that adds a volume, so its standby creates that volume too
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
  - {at: 60s, add-volume: [2]}
  - {at: 64500ms, clog: [0]}
  - {at: 100s, heal: }
settle: 130s
end: 235s
