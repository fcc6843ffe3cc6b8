name: flipping-host
about: one host is cut off and returns every 20 s for ten minutes; its replicas move once, and no others move
hosts: 20
start: running
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 15s, flip-flop: {hosts: [1], on: 20s, off: 20s, times: 15}}
settle: 45s
limits: {surplus-moves: 4}
end: 720s
