name: stalled-accusers
about: hosts pause for 10 s, some while they suspect others; they mark no node down because of unread replies
hosts: 20
start: running
network: {latency: metro, loss: 5%}
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 20s, pause: {hosts: 10%, time: 10s}}
  - {at: 35s, pause: {hosts: 10%, time: 10s}}
  - {at: 50s, pause: {hosts: 10%, time: 10s}}
  - {at: 65s, pause: {hosts: 10%, time: 10s}}
  - {at: 90s, mute: 30%}
  - {at: 91s, pause: {hosts: 30%, time: 10s}}
  - {at: 91100ms, heal: }
  - {at: 110s, mute: 30%}
  - {at: 111s, pause: {hosts: 30%, time: 10s}}
  - {at: 111100ms, heal: }
  - {at: 130s, mute: 30%}
  - {at: 131s, pause: {hosts: 30%, time: 10s}}
  - {at: 131100ms, heal: }
  - {at: 150s, mute: 30%}
  - {at: 151s, pause: {hosts: 30%, time: 10s}}
  - {at: 151100ms, heal: }
  - {at: 170s, mute: 30%}
  - {at: 171s, pause: {hosts: 30%, time: 10s}}
  - {at: 171100ms, heal: }
settle: 60s
limits: {false-positives: 0}
end: 260s
