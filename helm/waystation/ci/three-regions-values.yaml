# One of three regions behind one name, which call each other through their ingresses.
region: eu
federation:
  enabled: true
  peers: ["wss://eu.relay.example", "wss://us.relay.example", "wss://ap.relay.example"]
  existingSecret: shared
ingress:
  enabled: true
  hosts: [relay.example, eu.relay.example]
  tls: [{secretName: relay-tls, hosts: [relay.example, eu.relay.example]}]
settings:
  RELAY_PUBLIC_URL: wss://eu.relay.example
  RELAY_TRUSTED_PROXIES: 10.0.0.0/8
p2p: {enabled: false}
auth: {enabled: true, existingSecret: shared}
webPush: {contact: "mailto:you@relay.example", existingSecret: shared}
extraEnv:
  - name: RELAY_NOISE_STATIC_KEY
    valueFrom: {secretKeyRef: {name: shared, key: noise-key}}
extraObjects:
  - apiVersion: v1
    kind: Secret
    metadata:
      name: shared
    stringData:
      federation-secret: only-for-tests-0123456789
      auth-secret: only-for-tests-0123456789-0123456789
      web-push-key: only-for-tests-0123456789-0123456789-012340
      # This key is only for tests too.
      noise-key: sGuojl5-Q51dOH_D1oCHB7t2hK17w8Z22e9VD24Ve2ac425nFG3OfbAL7umS0J2-XZH2X_SHRnkxKB-YNezdEQ
