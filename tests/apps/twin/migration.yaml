x-probe: &probe
  image: twin-small:${VERSION}
  entrypoint: [bash, /report.sh]

services:
  migrate:
    <<: *probe
    command: [migrate, probe, show_lock /data/lock, "[ -e /data/broken ] && end 1", end 0]
    volumes: ["./data:/data"]
  db:
    <<: *probe
    command: [db, probe, hold_lock /data/lock]
    restart: always
    volumes: ["./data:/data"]
    depends_on: {migrate: {condition: service_completed_successfully}}
  # Its start shows that a boot has got as far as the containers.
  bystander: {<<: *probe, image: "twin-small:1", command: [bystander, probe], restart: always}
