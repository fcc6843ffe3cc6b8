name: interrupted-joiner
about: a new host's agent crashes during rebalancing while its workloads keep running; the next agent resumes
hosts: 20
start: running
rebalance: 20
services:
  - {name: web, replicas: 13/host, cpu-milli: 400, memory: 800MiB, ready: 100ms}
  - {name: db, replicas: 1/host, cpu-milli: 800, memory: 1600MiB, ready: 300ms, stop: 500ms}
timeline:
  - {at: 5s, crash-hosts: [3]}
  - {at: 20s, restart: {disk: lost-disk, hosts: [3]}}
  - {at: 62s, crash-agents: [3]}
  - {at: 62500ms, restart: {disk: kept-disk, hosts: [3]}}
settle: 130s
# If the agent crashes just after taking a replica, the old instance stops while it is down. The new process runs on.
# Two hosts that take over at the same time may both claim a replica, and one yields. That is rare twice in one run.
limits: {surplus-moves: 2, abandoned: 1, hurried: 0, unshared: 0, gaps: 0, false-positives: 0, duplicate: 4s}
end: 240s
