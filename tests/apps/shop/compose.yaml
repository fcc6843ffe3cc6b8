# nginx, Flask, PostgreSQL and Redis. `.ci/debian-apps FILE.tar` makes the image.
services:
  nginx:
    image: debian-apps
    command: [nginx, -g, daemon off;]
    ports: ['8080:80']
    volumes: ['./site.conf:/etc/nginx/sites-enabled/default:ro']
    depends_on: [app]
  app:
    image: debian-apps
    command: [python3, /app.py]
    stop_signal: SIGKILL
    volumes: ['./app.py:/app.py:ro']
    depends_on: {db: {condition: service_healthy}, cache: {condition: service_started}}
  db:
    image: debian-apps
    user: postgres
    environment: {PGDATA: /var/lib/postgresql/data}
    stop_signal: SIGINT
    command:
      - bash
      - -ec
      - |
        PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH
        [ -d $$PGDATA ] || { initdb; echo 'host all all all trust' >>$$PGDATA/pg_hba.conf; }
        exec postgres -c listen_addresses='*' -c jit=off
    volumes: ['db:/var/lib/postgresql']
    healthcheck: {test: /usr/lib/postgresql/*/bin/pg_isready -h localhost, interval: 10s, start_period: 1m}
  cache:
    image: debian-apps
    command: [redis-server, --dir, /data, --appendonly, 'yes', --protected-mode, 'no']
    volumes: ['cache:/data']
volumes: {db: , cache: }
