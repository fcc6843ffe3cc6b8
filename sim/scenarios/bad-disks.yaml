name: bad-disks
about: disks are slow, fail an fsync or fill up; no acknowledged write is lost, and freed hosts recover
hosts: 20
start: running
services:
  - {name: web, replicas: 40, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 4}}
timeline:
  - {at: 15s, slow-disks: {hosts: 30%, by: 400ms}}
  - {at: 20s, deploy: }
  - {at: 35s, fail-syncs: 20%}
  - {at: 36s, deploy: }
  - {at: 50s, fill-disks: 20%}
  - {at: 51s, deploy: }
  - {at: 75s, free-disks: 100%}
  - {at: 80s, slow-disks: {hosts: 100%, by: 0s}}
  - {at: 85s, deploy: }
settle: 55s
end: 150s
