name: half-return
about: all hosts lose power at once and some never return; the others take over their replicas
hosts: 20
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 25s, crash-hosts: 100%}
  - {at: 30s, restart: {hosts: 70%, disk: kept-disk}}
settle: 45s
end: 80s
