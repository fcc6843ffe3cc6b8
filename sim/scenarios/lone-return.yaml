name: lone-return
about: one host is cut off and marks all others down; when it returns, no node believes those reports
hosts: 20
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 20s, partition: 1}
  - {at: 50s, heal: }
settle: 40s
limits: {false-positives: 4}
end: 95s
