# Scrapes every node through nginx.conf. The rules and the dashboard expect the job name `dunlin`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: dunlin
    static_configs:
      - targets: ["127.0.0.1:9740"]
