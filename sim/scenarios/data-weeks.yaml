name: data-weeks
about: three weeks of history, with a restore, idle data and a full disk
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 10s, hasten-history: [0]}
  # Points expire at full seconds. The order must reach the point's host before that.
  - {at: 20500ms, restore: [0]}
  - {at: 200s, stop-writes: [0]}
  - {at: 390s, move-data: [2]}
  - {at: 450s, fill-to-reserve: [1]}
  - {at: 470s, name-standby: [3]}
settle: 50s
end: 525s
