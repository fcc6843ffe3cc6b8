# Appends a row to each mount, syncs it, and then acknowledges it outside its host.
services:
  migrate:
    image: busybox
    command: touch /db/schema
    restart: "no"
    volumes: ["db:/db"]
  writer:
    image: busybox
    depends_on: {migrate: {condition: service_completed_successfully}}
    command:
      - sh
      - -c
      - |
        trap exit TERM
        cd /data
        run=$$(head -c 8 /proc/sys/kernel/random/uuid) number=0
        while sleep 0.2; do
          number=$$((number + 1))
          for mount in *; do
            echo $$run.$$number >>$$mount/rows && sync $$mount/rows $$mount &&
              echo $$mount $$run.$$number >>/shared/acknowledged
          done
        done
    volumes:
      - {type: bind, source: /shared, target: /shared, x-dunlin: {shared: true}}
      - db:/data/db
      - ./files:/data/files
      - extra:/data/extra
volumes: {db: {}, extra: {}}
