name: overloaded-hosts
about: a deploy to hosts that all compute a thousand times slower; few replicas start twice, and no host counts as down
hosts: 100
start: joined
services:
  - {name: web, replicas: 2/host, cpu-milli: 10, memory: 16MiB}
timeline:
  - {at: 10s, slow: {hosts: 100%, times: 1000}}
  - {at: 12s, deploy: }
settle: 150s
limits: {surplus-moves: 20%, false-positives: 0}
end: 200s
