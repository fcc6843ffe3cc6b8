name: majority-boots
about: lease owners crash, then most voters restart and forget their grants; no replica runs twice
hosts: 9
start: joined
drift-ppm: 9900
services:
  - {name: db, replicas: 2/host, partition: majority, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 11s, deploy: }
  - {at: 40s, crash-agents: [0, 7, 8]}
  - {at: 40200ms, crash-agents: [1, 2, 3, 4, 5, 6]}
  - {at: 40500ms, restart: {disk: kept-disk, hosts: [1, 2, 3, 4, 5, 6]}}
  - {at: 70s, restart: kept-disk}
  - {at: 72s, heal: }
settle: 60s
end: 150s
