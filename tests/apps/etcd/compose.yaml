# Three etcd members and Prometheus, written for Docker Compose. `.ci/debian-apps FILE.tar blog` makes the image.
x-member: &member
  image: debian-blog
  restart: always
  networks:
    default:
      aliases: [etcd]
  healthcheck:
    # It fails until the member has found a majority.
    test: curl -fsS http://localhost:2379/health
    interval: 3s
    start_period: 2m

x-cluster: &cluster
  ETCD_DATA_DIR: /etcd-data
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
  ETCD_INITIAL_CLUSTER_STATE: new

services:
  etcd1:
    <<: *member
    hostname: etcd1
    command: etcd --name etcd1 --initial-advertise-peer-urls http://etcd1:2380 --advertise-client-urls http://etcd1:2379
    environment: *cluster
    ports: ["23791:2379"]
    volumes: ["etcd1:/etcd-data"]

  etcd2:
    <<: *member
    hostname: etcd2
    command: etcd --name etcd2 --initial-advertise-peer-urls http://etcd2:2380 --advertise-client-urls http://etcd2:2379
    environment: *cluster
    ports: ["23792:2379"]
    volumes: ["etcd2:/etcd-data"]

  etcd3:
    <<: *member
    hostname: etcd3
    command: etcd --name etcd3 --initial-advertise-peer-urls http://etcd3:2380 --advertise-client-urls http://etcd3:2379
    environment: *cluster
    ports: ["23793:2379"]
    volumes: ["etcd3:/etcd-data"]

  prometheus:
    image: debian-blog
    restart: always
    command: [prometheus, --config.file=/etc/prometheus/prometheus.yml]
    ports: ["9090:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
    depends_on:
      etcd1: {condition: service_healthy}
      etcd2: {condition: service_healthy}
      etcd3: {condition: service_healthy}

volumes:
  etcd1:
  etcd2:
  etcd3:
