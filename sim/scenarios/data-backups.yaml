name: data-backups
about: two clusters share a bucket, while coordinators are cut off, hang and lose power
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
  - {at: 5s, protect: [0]}
  - {at: 15s, add-bucket: [0]}
  - {at: 30s, share-bucket: [0]}
  - {at: 80s, shake-data: {hosts: [0, 1, 2], within: 300s}}
  - {at: 390s, protect: [3]}
  - {at: 400s, repair-data: [3]}
  - {at: 430s, repair-data: [3]}
  - {at: 460s, repair-data: [3]}
  - {at: 490s, repair-data: [3]}
  - {at: 520s, repair-data: [3]}
settle: 200s
end: 725s
faults-may-miss: true
