name: old-agents
about: agents restart with a disk from before the last deploy, while the processes that they started keep running
hosts: 20
services:
  - {name: web, replicas: 40, cpu-milli: 200, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 18s, save-disks: 3}
  - {at: 20s, deploy: }
  - {at: 40s, crash-agents: 3}
  - {at: 41s, restart: old-disk}
settle: 60s
end: 105s
