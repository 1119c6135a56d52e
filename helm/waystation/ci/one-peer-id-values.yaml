# One name behind one load balancer serves all clients, and libp2p peers too.
replicaCount: 3
service:
  type: LoadBalancer
tls:
  domains: [relay.example]
p2p:
  existingSecret: relay-p2p
  externalAddresses: [/dns4/relay.example/tcp/4001]
extraObjects:
  - apiVersion: v1
    kind: Secret
    metadata:
      name: relay-p2p
    stringData:
      p2p-key: not+a+real+key+000000000000000000000000000A=
