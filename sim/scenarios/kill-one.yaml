name: kill-one
about: one host crashes; its replicas start elsewhere, DNS drops its instances, and it returns without replicas
hosts: 20
start: running
services:
  - {name: web, replicas: 50%, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: api, replicas: 50%, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: auth, replicas: 50%, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: mail, replicas: 50%, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, ready: 300ms}
timeline:
  - {at: 25s, crash-hosts: 1}
  - {at: 55s, restart: kept-disk}
settle: 30s
limits: {surplus-moves: 0, failover: 7s, abandoned: 0, false-positives: 0}
end: 95s
