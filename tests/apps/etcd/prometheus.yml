global:
  scrape_interval: 2s

scrape_configs:
  # As under Docker Compose: an alias that several services share has an address for each.
  - job_name: alias
    dns_sd_configs:
      - {names: [etcd], type: A, port: 2379, refresh_interval: 5s}
  # As under Docker Swarm.
  - job_name: tasks
    dns_sd_configs:
      - {names: [tasks.etcd1, tasks.etcd2, tasks.etcd3], type: A, port: 2379, refresh_interval: 5s}
