name: clock-skew
about: clocks drift by 1 % and jump both ways; a node that is ten minutes off rejects writes and reports why
hosts: 20
skew: 2s
drift-ppm: 10000
services:
  - {name: web, replicas: 40, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 4}}
timeline:
  - {at: 12s, deploy: {at: [0]}}
  - {at: 20s, jump-clocks: {hosts: 20%, by: 3s}}
  - {at: 22s, jump-clocks: {hosts: 20%, by: -3s}}
  - {at: 25s, deploy: {at: [1]}}
  - {at: 35s, jump-clocks: {hosts: [1], by: 2m}}
  - {at: 35s, jump-clocks: {hosts: [2], by: -2m}}
  - {at: 40s, deploy: {at: [1]}}
  - {at: 44s, scale: {service: web, replicas: 20, at: [2]}}
  - {at: 50s, jump-clocks: {hosts: [3], by: 10m}}
  - {at: 50s, jump-clocks: {hosts: [4], by: -10m}}
  - {at: 60s, deploy: {at: [3]}}
  - {at: 62s, deploy: {at: [4]}}
  - {at: 65s, kill-processes: 3}
  - {at: 70s, deploy: {at: [0]}}
  - {at: 80s, jump-clocks: {hosts: [3], by: -10m}}
  - {at: 80s, jump-clocks: {hosts: [4], by: 10m}}
  - {at: 80s, drift-clocks: {hosts: 30%, ppm: -10000}}
  - {at: 90s, deploy: {at: [3]}}
settle: 50s
end: 145s
