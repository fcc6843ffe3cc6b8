name: lost-zone
about: one of three zones loses power and stays off; a short run that measures how the work grows with --nodes
hosts: 20
start: running
zones: {count: 3, latency: metro}
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB, ready: 100ms}
timeline:
  - {at: 5s, crash-hosts: zone-a}
settle: 15s
end: 21s
