name: majority
about: no leased replica runs twice, despite partitions, paused and crashed agents, and maximum clock drift
hosts: 7
network: {latency: metro}
skew: 500ms
drift-ppm: 9900
services:
  - {name: db, replicas: 3, partition: majority, cpu-milli: 100, memory: 64MiB}
  - {name: web, replicas: 20, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 100s, partition: 40%}
  - {at: 140s, heal: }
  - {at: 160s, crash-agents: 3}
  - {at: 162s, restart: kept-disk}
  - {at: 180s, crash-agents: 3}
  - {at: 200s, restart: kept-disk}
  - {at: 220s, pause: {hosts: 3, time: 15s}}
  - {at: 250s, sever: [[0, 1], [1, 2], [0, 3], [2, 4]]}
  # A fault without effect fails the run, and in a large cluster a few pairs may exchange no packet for 20 s.
  - {at: 250s, sever: 15%}
  - {at: 270s, heal: }
  - {at: 280s, mute: 2}
  - {at: 300s, heal: }
  - {at: 310s, crash-hosts: 2}
  - {at: 330s, restart: kept-disk}
  - {at: 340s, deploy: }
settle: 60s
end: 420s
