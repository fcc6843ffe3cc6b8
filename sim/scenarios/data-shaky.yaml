name: data-shaky
about: operations on copies fail or end in a power cut, while a standby without a home is promoted and overruled
hosts: 5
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
  - {at: 30s, crash-hosts: [0]}
  - {at: 31s, restart: lost-disk}
  - {at: 40s, shake-copies: [1]}
  - {at: 45s, promote: [2]}
  - {at: 54s, set-home: [2]}
  - {at: 55s, protect: [2]}
  - {at: 190s, calm-copies: [1]}
  - {at: 210s, repair-data: [3]}
  - {at: 240s, repair-data: [3]}
settle: 130s
end: 375s
faults-may-miss: true
