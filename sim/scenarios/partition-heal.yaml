name: partition-heal
about: a third of the hosts is partitioned; both sides take over and accept writes, then the partition heals
hosts: 20
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 10%}}
timeline:
  - {at: 12s, deploy: }
  - {at: 25s, partition: 33%}
  - {at: 50s, conflict: 2}
  - {at: 80s, heal: }
settle: 60s
limits: {false-positives: 0}
end: 160s
