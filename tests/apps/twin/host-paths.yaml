# Services that mount paths of their host, for a cluster with a second host.
x-probe: &probe
  image: twin-small:${VERSION}
  entrypoint: [bash, /report.sh]
  restart: always

services:
  backup: {<<: *probe, command: [backup, probe, show /source], volumes: ["/home:/source:ro"]}
  diary:
    <<: *probe
    command: [diary, probe, show /pages/monday /drafts]
    volumes: ["/srv/private/diary/pages:/pages", "/dev/shm/drafts:/drafts"]
  # Nothing ties it to a host.
  app:
    <<: *probe
    command: [app, probe, show /users /certs/site]
    volumes: ["./users:/users:ro", "./certs:/certs:ro"]
