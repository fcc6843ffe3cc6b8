name: data-restarts
about: a home's agent restarts often while the standby is down; it does not call the copy current
hosts: 4
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, name-standby: [1]}
  - {at: 20s, crash-hosts: [1]}
  - {at: 25s, roll: {hosts: [0], within: 1s, down: 500ms}}
  - {at: 60s, roll: {hosts: [0], within: 1s, down: 500ms}}
  - {at: 100s, restart: kept-disk}
settle: 60s
end: 165s
