name: over-the-hour
about: hosts are cut off while a stack is removed and the hour ends; the tombstone is kept until they have it
hosts: 20
services:
  - {name: web, replicas: 1/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 1600s, partition: 20%}
  - {at: 1650s, remove: }
  - {at: 4300s, heal: }
settle: 60s
end: 4365s
