version: "3.8"
name: shop

x-common: &common
  restart: always
  environment: &env
    LOG: ${LEVEL:-info}
    PRICE: 1.10

services:
  web:
    image: nginx:${TAG}
    entrypoint: /entry
    command: nginx -g "daemon off;"
    environment:
      <<: *env
      WHO: "${WHO:-nobody}"
    ports:
      - "8080:80"
    stop_signal: QUIT
    stop_grace_period: 1m30s
    deploy:
      mode: replicated
      replicas: 3
      resources:
        reservations: {cpus: "0.25"}
      placement:
        constraints:
          - node.labels.zone != b
      restart_policy:
        condition: on-failure
        delay: 2s
        max_attempts: 5
        window: 120s
    x-dunlin:
      priority: 10
      prefer: new
      healthcheck:
        http: {path: "/health?deep=1"}
        interval: 1s

  worker:
    command: ["/usr/bin/worker", "--queue", "mail jobs"]
    working_dir: /srv
    depends_on:
      cache: {condition: service_started, restart: true}
    environment:
      - TOKEN
      - MODE=fast
    ports:
      - "9000"
    deploy:
      resources:
        limits: {cpus: "1.5", memory: 512M}
    healthcheck:
      test: ["CMD", "/usr/bin/worker", "--check"]
      interval: 5s
      timeout: 1s
      retries: 2
      start_period: 10s

  cache:
    <<: *common
    image: redis
    ports:
      - target: 6379
        name: redis

  agent:
    image: agent
    restart: "no"
    deploy: {mode: global}
