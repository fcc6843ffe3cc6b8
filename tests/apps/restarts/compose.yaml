# Clients that print "ok SECONDS" for each success. Those with `dns` have only one name server.
x-client: &client
  image: lookup
  depends_on: {db: {condition: service_healthy}, web: {condition: service_started}}
  deploy: {placement: {constraints: [node.hostname == h1]}}

x-server: &server
  deploy: {placement: {constraints: [node.hostname == h2]}}

services:
  glibc: {<<: *client, command: /glibc db}
  glibc-dns: {<<: *client, command: /glibc db, dns: [127.0.0.1]}
  musl: {<<: *client, command: /musl db}
  musl-dns: {<<: *client, command: /musl db, dns: [127.0.0.1]}

  nginx: &nginx
    <<: *client
    image: debian-apps
    command:
      - bash
      - -c
      - |
        echo 'server { resolver 127.0.0.11 valid=1s; location / { set $$to web; proxy_pass http://$$to; } }' \
          >/etc/nginx/sites-enabled/default
        nginx
        exec curl -fsS --rate 20/s -o /dev/null -w '%{stderr}ok %{time_total}\n' 'http://127.0.0.1/hostname?[1-99999]'
  nginx-dns: {<<: *nginx, dns: [127.0.0.1]}

  # One connection, which is never opened again.
  postgres:
    <<: *client
    image: debian-apps
    command:
      - python3
      - -uc
      - |
        import psycopg2, time
        cursor = psycopg2.connect(host='db', user='postgres').cursor()
        while True:
            start = time.monotonic()
            cursor.execute('select 1')
            print(f'ok {time.monotonic() - start:.3f}')
            time.sleep(0.05)

  watcher:
    <<: *client
    image: busybox
    command: sleep 1d
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    x-dunlin: {docker: cluster}

  web: {<<: *server, image: busybox, command: httpd -f -h /etc}

  db:
    <<: *server
    image: debian-apps
    user: postgres
    environment: {PGDATA: /tmp/data}
    healthcheck: {test: [CMD, test, -e, /tmp/ready], interval: 2s, start_period: 5m}
    command:
      - bash
      - -ec
      - |
        PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH
        initdb --no-sync
        echo 'host all all all trust' >>$$PGDATA/pg_hba.conf
        pg_ctl start -t 300 -o '-c jit=off -c listen_addresses=0.0.0.0'
        touch /tmp/ready
        exec sleep infinity
