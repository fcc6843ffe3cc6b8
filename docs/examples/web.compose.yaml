# An HTTP service with three replicas. `dunlin hello` is a small server built into the binary, so the example needs
# nothing else. The service has no `image`, so it runs as a host process.
name: shop

services:
  web:
    command: ${DUNLIN:-dunlin} hello
    environment:
      GREETING: "hello from the cluster"
    ports:
      - target: 8080
        name: http
    stop_grace_period: 5s
    deploy:
      replicas: 3
      resources:
        reservations:
          cpus: "0.1"
          memory: 16M
    x-dunlin:
      healthcheck:
        http:
          port: http
          path: /health
        interval: 1s
        timeout: 1s
        retries: 2
