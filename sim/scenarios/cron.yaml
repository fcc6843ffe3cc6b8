name: cron
about: cron runs are due during crashes, drains and clock skew; each completes once, without forbidden overlaps
hosts: 10
skew: 400ms
services:
  - {name: tidy, replicas: 1, finish-after: 20s, schedule: {cron: "* * * * *", history: 3}}
  - {name: brief, replicas: 2, finish-after: 2s, schedule: {cron: "* * * * *", missed: skip, deadline: 600s, history: 1}}
  - {name: long, replicas: 3, finish-after: 40s, parallelism: 2, schedule: {cron: "* * * * *", overlap: forbid, missed: skip, deadline: 20s}}
  - {name: newest, replicas: 1, finish-after: 100s, schedule: {cron: "*/3 * * * *", overlap: replace}}
  - {name: slow, replicas: 4, finish-after: 150s, schedule: {cron: "*/4 * * * *", overlap: forbid, missed: skip}}
  - {name: late, replicas: 1, finish-after: 100s, schedule: {cron: "*/4 * * * *", missed: skip}}
  - {name: web, replicas: 6}
timeline:
  - {at: 10s, deploy: }
  - {at: 68s, crash-hosts: 2}
  - {at: 75s, crash-agents: 2}
  - {at: 90s, restart: kept-disk}
  - {at: 205s, drain: {hosts: 4, deadline: 1s}}
  - {at: 240s, undrain: 100%}
  - {at: 320s, crash-hosts: 2}
  - {at: 330s, restart: lost-disk}
settle: 240s
limits: {reruns: 0, overlaps: 0, lost-runs: 0}
end: 900s
