name: rolling-deploys
about: revisions roll out one after another without faults; every service stays available, and nothing moves
hosts: 20
services:
  - {name: web, replicas: 20, cpu-milli: 200, memory: 64MiB, ready: 200ms, stop: 200ms}
  - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, ready: 500ms}
timeline:
  - {at: 12s, deploy: }
  - {at: 20s, deploy: }
  - {at: 45s, deploy: }
settle: 55s
limits: {early-signals: 0, surplus-moves: 0, abandoned: 0, outages: 0, duplicate: 0s, false-positives: 0, renewals: 0}
end: 105s
