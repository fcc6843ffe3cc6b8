name: long-away
about: a host is down until it and a stack's removal are both forgotten; it then returns with its stale disk
hosts: 6
forget: 1200s
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 60s, crash-hosts: 1}
  - {at: 120s, remove: }
  - {at: 12000s, restart: kept-disk}
settle: 60s
end: 12070s
