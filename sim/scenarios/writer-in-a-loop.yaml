name: writer-in-a-loop
about: a program writes 32 KiB to one node 50 times a second; deploys, failovers and DNS stay as fast as usual
hosts: 20
start: running
network: {bandwidth: 4MiB/s}
services:
  - {name: web, replicas: 20, cpu-milli: 100, memory: 64MiB, ready: 100ms, stop: 100ms, rollout: {parallelism: 5}}
timeline:
  - {at: 15s, write-loop: {at: [1], time: 15s, every: 20ms, kib: 32}}
  - {at: 20s, deploy: {at: [2]}}
  - {at: 28s, crash-hosts: [3]}
settle: 45s
limits: {deploy: 10s, failover: 8s, dns-stale: 5s, false-positives: 8, renewals: 4}
end: 80s
