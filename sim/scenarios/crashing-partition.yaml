name: crashing-partition
about: processes are killed while a partition heals; one of two competing claims yields, never both
hosts: 20
network: {latency: wan}
services:
  - {name: web, replicas: 3/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 20s, partition: 40%}
  - {at: 60s, heal: }
  - {at: 60100ms, kill-processes: 20}
  - {at: 60300ms, kill-processes: 20}
  - {at: 60500ms, kill-processes: 20}
  - {at: 60700ms, kill-processes: 20}
  - {at: 60900ms, kill-processes: 20}
  - {at: 61100ms, kill-processes: 20}
  - {at: 61300ms, kill-processes: 20}
  - {at: 61500ms, kill-processes: 20}
  - {at: 62s, kill-processes: 20}
  - {at: 63s, kill-processes: 20}
settle: 90s
limits: {abandoned: 0}
end: 155s
