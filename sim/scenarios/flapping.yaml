name: flapping
about: hosts are cut off and return every 20 s, then every 3 s, then twice a second; the cluster still converges
hosts: 20
start: running
services:
  - {name: web, replicas: 40, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 4}}
timeline:
  - {at: 15s, flip-flop: {hosts: 10%, on: 20s, off: 20s, times: 2}}
  - {at: 40s, flip-flop: {hosts: 10%, on: 3s, off: 3s, times: 5}}
  - {at: 60s, deploy: }
  - {at: 80s, flip-flop: {hosts: 20%, on: 500ms, off: 500ms, times: 15}}
settle: 45s
end: 145s
