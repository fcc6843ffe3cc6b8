name: migration
about: web servers depend on a database and its migration; they are updated while hosts crash, and none waits forever
hosts: 12
start: joined
compose:
  text: |
    services:
      db:
        image: shop/db
        healthcheck: {test: ["CMD", "check"], interval: 1s}
      migrate:
        image: shop/migrate
        depends_on: {db: {condition: service_healthy}}
        deploy: {mode: replicated-job, restart_policy: {condition: on-failure}}
      web:
        image: shop/web
        ports: ["80"]
        depends_on: {db: {condition: service_healthy}, migrate: {condition: service_completed_successfully}}
        deploy: {replicas: 4}
  processes:
    db: {ready: 2s}
    migrate: {finish-after: 5s}
timeline:
  - {at: 3s, deploy: }
  - {at: 25s, deploy: }
  - {at: 30s, crash-hosts: 2}
  - {at: 60s, restart: kept-disk}
  - {at: 65s, deploy: }
settle: 60s
end: 140s
