name: cluster-ports
about: services publish ports on two LANs with public and floating addresses and a foreign listener, through a deploy and the loss of a host
hosts: 20
service-network:
  lans: 2
  public: [0, 1, 2]
  without-vxlan: [3]
  listeners: [5]
  floating: [{lan: 0, not-on: [2]}, {lan: 1, routed: true, not-on: [1]}]
services:
  - {name: web, replicas: 3, port: 80, rollout: {order: start-first}}
  - {name: blog, replicas: 1, port: 80}
  - {name: db, replicas: 1, port: 5432}
  - {name: git, replicas: 1, port: 22, publish: private}
  - {name: shop, replicas: 2, port: 443, publish: public}
timeline:
  - {at: 12s, deploy: }
  - {at: 20s, deploy: }
  - {at: 35s, crash-hosts: 1}
settle: 40s
end: 80s
