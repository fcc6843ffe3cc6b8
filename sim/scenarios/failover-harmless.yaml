name: failover-harmless
about: lost packets, restarts of agents, a switch that reboots and a clean reboot lose no write
hosts: 3
start: running
services:
  - name: db
    on: [0]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, fail-over: [0]}
  - {at: 6s, name-standby: [1]}
  - {at: 60s, lossy: {hosts: [0], loss: 5%}}
  - {at: 70s, restart-cleanly: [2]}
  - {at: 100s, heal: }
  - {at: 110s, clog: 100%}
  - {at: 150s, heal: }
  - {at: 150s, clog: [0]}
  - {at: 162s, heal: }
  - {at: 200s, restart-cleanly: [0]}
  - {at: 240s, reboot: [0]}
settle: 160s
end: 405s
