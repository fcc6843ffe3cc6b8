name: kill-often
about: one host after another crashes and restarts; measures many detections and failovers in one run
hosts: 20
start: running
services:
  - {name: web, replicas: 50%, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: api, replicas: 50%, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: auth, replicas: 50%, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: mail, replicas: 50%, cpu-milli: 200, memory: 64MiB, ready: 100ms}
timeline:
  - {at: 25s, crash-hosts: 1}
  - {at: 38s, restart: kept-disk}
  - {at: 50s, crash-hosts: 1}
  - {at: 63s, restart: kept-disk}
  - {at: 75s, crash-hosts: 1}
  - {at: 88s, restart: kept-disk}
  - {at: 100s, crash-hosts: 1}
  - {at: 113s, restart: kept-disk}
  - {at: 125s, crash-hosts: 1}
  - {at: 138s, restart: kept-disk}
settle: 30s
end: 170s
