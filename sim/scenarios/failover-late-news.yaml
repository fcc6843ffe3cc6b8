name: failover-late-news
about: a home seems well for seconds after its last renewal; a standby that was never cut off does not wait for it
hosts: 6
start: running
services:
  - name: db
    on: [5]
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
  - name: other
    stacks: 1/host
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 1s, fail-over: [0]}
  - {at: 60s, sever: [[5, 0], [5, 1], [5, 2], [5, 3]]}
  - {at: 66s, crash-hosts: [5]}
  - {at: 110s, heal: }
  - {at: 110s, restart: kept-disk}
settle: 60s
limits: {failover: 15s}
end: 171s
