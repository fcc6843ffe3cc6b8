# A guest book as its author would write it for Docker Compose. `.ci/debian-apps` makes the image.
services:
  proxy:
    image: debian-apps
    command: [nginx, -g, "daemon off;"]
    ports: ["8080:80"]
    volumes:
      - ./nginx.conf:/etc/nginx/sites-available/default:ro
    networks: [front]
    depends_on: [app]

  app:
    image: debian-apps
    command: [python3, /srv/app.py]
    environment:
      DATABASE_URL: postgresql://postgres:secret@db:5432/postgres
      REDIS_URL: redis://cache:6379
    volumes:
      - ./app.py:/srv/app.py:ro
    networks: [front, back]
    depends_on:
      db: {condition: service_healthy}
      cache: {condition: service_started}

  db:
    image: debian-apps
    user: postgres
    environment:
      PGDATA: /var/lib/postgresql/data
    command:
      - bash
      - -ec
      - |
        PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH
        if [ ! -s "$$PGDATA/PG_VERSION" ]; then
          initdb --no-sync --pwfile=<(echo secret)
          echo "host all all all scram-sha-256" >>"$$PGDATA/pg_hba.conf"
        fi
        exec postgres -c listen_addresses='*' -c jit=off
    volumes:
      - data:/var/lib/postgresql
    healthcheck:
      test: /usr/lib/postgresql/*/bin/pg_isready -h localhost
      interval: 2s
      start_period: 3m
    networks: [back]

  cache:
    image: debian-apps
    command: [redis-server, --protected-mode, "no"]
    networks: [back]

networks:
  front:
  back:
    internal: true

volumes:
  data:
