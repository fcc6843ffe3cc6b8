name: rollouts
about: one service rolls back from a broken version, one waits with its canary, and one updates start-first
hosts: 20
start: joined
services:
  - {name: web, replicas: 8, bad-version: 2, rollout: {parallelism: 2, on-failure: rollback}}
  - {name: api, replicas: 6, rollout: {canary: 1}}
  - {name: db, replicas: 5, rollout: {order: start-first, on-failure: pause}}
timeline:
  - {at: 5s, deploy: }
  - {at: 20s, deploy: }
settle: 30s
end: 70s
