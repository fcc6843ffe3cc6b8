name: churn-trace
about: hosts keep crashing and restarting, with heavy-tailed random times; `churn.file` replays a recording instead
hosts: 20
start: running
services:
  - {name: web, replicas: 20, cpu-milli: 100, memory: 64MiB, ready: 100ms}
  - {name: db, replicas: 3, cpu-milli: 500, memory: 512MiB, ready: 300ms}
timeline:
  - {at: 30s, deploy: }
  - {at: 60s, scale: {service: web, replicas: 40}}
churn: {from: 10s, to: 95s, up: 12s, down: 1500ms}
settle: 50s
end: 150s
