name: kill-10pct
about: a tenth of the hosts crashes at once; the others take over their replicas, and nothing else moves
hosts: 20
start: running
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, ready: 300ms}
timeline:
  - {at: 25s, crash-hosts: 10%}
  - {at: 60s, restart: kept-disk}
settle: 30s
# Two hosts that take over at the same time may both claim a replica. One of them yields.
limits: {surplus-moves: 2, failover: 15s, abandoned: 0}
end: 100s
