name: deploy-in-waves
about: three nodes get each deploy first and the rest follow after 5 healthy seconds, despite loss and a partition
hosts: 20
start: running
network: {latency: lan, loss: 2%}
waves: {first: 3, wait: 5s}
services:
  - {name: web, replicas: 20, cpu-milli: 200, memory: 64MiB, ready: 200ms, stop: 200ms}
  - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, ready: 500ms}
timeline:
  - {at: 5s, deploy: }
  - {at: 60s, deploy: }
  - {at: 62s, partition: 25%}
  - {at: 85s, heal: }
settle: 90s
limits: {abandoned: 0}
end: 190s
