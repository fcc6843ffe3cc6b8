name: cold-start
about: one node starts and admits all others within seconds, then a stack is deployed
hosts: 20
start:
  cold: {within: 3s}
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB}
timeline:
  - {at: 15s, deploy: }
settle: 30s
end: 60s
