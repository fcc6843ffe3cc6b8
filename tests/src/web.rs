//! The service that most tests deploy: `dunlin hello`, named `web`, with a health check and node-assigned ports.

/// The service's Compose file. The harness replaces `${DUNLIN}` with the binary's path when it deploys the file.
#[must_use]
pub fn compose(replicas: usize) -> String {
    format!(
        "services:
  web:
    command: ${{DUNLIN}} hello
    ports: [{{target: 8080, name: http}}]
    stop_grace_period: 2s
    deploy:
      replicas: {replicas}
      resources: {{reservations: {{cpus: '0.05', memory: 8M}}}}
    x-dunlin:
      healthcheck:
        http: {{port: http, path: /health}}
        interval: 500ms
"
    )
}
