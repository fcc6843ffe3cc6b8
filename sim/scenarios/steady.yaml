name: steady
about: a stack is running and nothing happens; measures the cost of an idle cluster
hosts: 100
start: running
services:
  - {name: web, replicas: 50%, cpu-milli: 200, memory: 64MiB}
  - {name: api, replicas: 50%, cpu-milli: 200, memory: 64MiB}
  - {name: auth, replicas: 50%, cpu-milli: 200, memory: 64MiB}
  - {name: mail, replicas: 50%, cpu-milli: 200, memory: 64MiB}
timeline: []
settle: 30s
end: 1500s
