# Services that rely on the meaning of a key, or of its absence.
x-probe: &probe
  image: twin-small:${VERSION}
  entrypoint: [bash, /report.sh]

services:
  app:
    <<: *probe
    command: [app, probe, witness, "show /users /certs/site /motd /app.conf", "report argument '{{.Task.Slot}}'"]
    restart: always
    ports: ["8081:8000"]
    volumes: ["./users:/users:ro", "./certs:/certs:ro", "./motd:/motd:ro", "./app.conf:/app.conf"]
    environment:
      TITLE: Teh shop
      # These templates are the application's own.
      GREETING: "Hello {{ name }}"
      FORMAT: "{{.Name}} {{.Status}}"
      NOTIFICATION: "{{range .}}{{.Message}}{{println}}{{end}}"
      UNFINISHED: "{{.Task"

  cache:
    <<: *probe
    image: 127.0.0.1:5000/cache
    command: [cache, probe]
    restart: unless-stopped

  importer:
    <<: *probe
    command: [importer, probe, serve]
    restart: always
    healthcheck: {test: "echo >>/files/checks; test ! -e /files/busy", interval: 1s, timeout: 30s, retries: 2}

  player:
    <<: *probe
    command: [player, probe, show /config /transcode /sockets, "touch /config/a /transcode/b /sockets/c; sync /config"]
    restart: always
    volumes: ["./config:/config", "/dev/shm/transcode:/transcode", "sockets:/sockets"]

  # These have no `restart`. Only `installer` is a server.
  seed: {<<: *probe, command: [seed, probe]}
  broken: {<<: *probe, command: [broken, probe]}
  worker: {<<: *probe, command: [worker, probe]}
  installer: {<<: *probe, command: [installer, probe, serve], ports: ["8082:8000"]}

volumes:
  sockets: {driver_opts: {type: tmpfs, device: tmpfs}}
