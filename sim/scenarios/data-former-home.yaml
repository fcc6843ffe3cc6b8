name: data-former-home
about: a home offers its data after a long pause, in which an operator has named another home; the standby refuses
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
  - {at: 4s, slow-disks: {hosts: [0], by: 4s}}
  - {at: 5s, name-standby: [1]}
  - {at: 15s, pause: {hosts: [0], time: 40s}}
  - {at: 16s, slow-disks: {hosts: [0], by: 0s}}
  - {at: 16s, crash-hosts: [2]}
  - {at: 45s, set-home: [2]}
  - {at: 60s, restart: kept-disk}
settle: 40s
end: 105s
