# PostgreSQL and SQLite in one volume, so that one power cut tests both. `.ci/debian-apps FILE.tar` makes the image.
services:
  app:
    image: debian-apps
    user: postgres
    environment: {PGDATA: /var/lib/postgresql/data}
    stop_signal: SIGKILL
    command:
      - bash
      - -ec
      - |
        PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH
        [ -d $$PGDATA ] || initdb --no-sync
        rm -f $$PGDATA/postmaster.pid
        pg_ctl start -o '-c jit=off -c recovery_init_sync_method=syncfs'
        exec python3 /app.py
    ports: ['8080:5000']
    volumes: ['./app.py:/app.py:ro', 'db:/var/lib/postgresql']
volumes: {db: }
