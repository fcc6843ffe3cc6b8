name: stale-disk
about: hosts restart with a disk from before the last writes; no acknowledged write is lost or reverted
hosts: 20
skew: 200ms
drift-ppm: 100
services:
  - {name: web, replicas: 40, cpu-milli: 200, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 18s, save-disks: 2}
  - {at: 22s, deploy: }
  - {at: 28s, scale: {service: web, replicas: 20}}
  - {at: 35s, crash-hosts: 2}
  - {at: 45s, restart: old-disk}
  - {at: 60s, save-disks: 2}
  - {at: 61s, crash-agents: 2}
  - {at: 62s, restart: kept-disk}
  - {at: 70s, deploy: }
  - {at: 75s, crash-hosts: 2}
  - {at: 85s, restart: old-disk-and-clock}
settle: 60s
end: 150s
