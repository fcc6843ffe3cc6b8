name: data-two-copies
about: a home fails while its former standby still has a copy; the promotion takes the newer one
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 55s, name-standby: [2]}
  - {at: 70s, crash-hosts: [0]}
  - {at: 90s, promote: [3]}
  - {at: 110s, restart: kept-disk}
settle: 100s
end: 215s
