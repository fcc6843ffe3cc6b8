name: blackout
about: all hosts lose power at once and restart from their disks; no acknowledged write may be lost
hosts: 20
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB}
  - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 18s, scale: {service: web, replicas: 1/host}}
  - {at: 25s, crash-hosts: 100%}
  - {at: 30s, restart: kept-disk}
settle: 40s
end: 75s
