name: data-lone-host
about: a home boots while its peers are off; nobody has asked for a standby, so it soon starts without
hosts: 2
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, protect-by-default: [0]}
  - {at: 40s, crash-hosts: 100%}
  - {at: 41s, restart: {disk: kept-disk, hosts: [0]}}
  - {at: 150s, restart: kept-disk}
settle: 60s
end: 215s
limits: {dark: 60s}
