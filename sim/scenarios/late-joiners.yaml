name: late-joiners
about: nodes join a busy cluster, first a few and then many; they claim no replica that already has an owner
hosts: 20
start: joined
services:
  - {name: web, replicas: 15/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 2s, crash-hosts: 40%}
  - {at: 20s, deploy: }
  - {at: 25s, restart: {hosts: 10%, disk: lost-disk}}
  - {at: 30s, restart: lost-disk}
settle: 30s
limits: {surplus-moves: 0, abandoned: 0, duplicate: 0s, false-positives: 0}
end: 65s
