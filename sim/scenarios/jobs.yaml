name: jobs
about: hosts and agents crash during jobs, and later hosts fail for good and are forgotten; no slot runs again
hosts: 12
forget: 600s
services:
  - {name: sum, replicas: 30, finish-after: 4s, parallelism: 5, cpu-milli: 200, memory: 128MiB}
  - {name: each, replicas: 8, finish-after: 20s, cpu-milli: 100, memory: 64MiB}
  - {name: web, replicas: 6, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 10s, deploy: }
  - {at: 17s, crash-hosts: 2}
  - {at: 24s, crash-agents: 2}
  - {at: 27s, restart: kept-disk}
  - {at: 100s, crash-hosts: 3}
settle: 1200s
limits: {reruns: 0, crowded: 0}
end: 1320s
