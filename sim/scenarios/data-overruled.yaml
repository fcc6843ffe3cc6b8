name: data-overruled
about: an operator names a home that has none of the data; the data on the old one is listed
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 30s, crash-hosts: [0, 1]}
  - {at: 50s, set-home: [2]}
  - {at: 70s, restart: kept-disk}
settle: 130s
end: 205s
