# A comment that begins with "--" describes the value below it. values.schema.json takes these
# descriptions from here: after a change, type `scripts/python.sh -m tests.chart.update`.

## Nodes

# -- Number of nodes, for each database if there are several. Lowering it [evacuates nodes](README.md#remove-nodes)
replicaCount: 1
# -- Allow an upgrade or an installation that leaves blobs on claims that no node mounts, or in a database that no node uses
leaveBlobsBehind: false
# -- Name of the region. Clusters that federate need different ones
region: default
# -- Any `RELAY_…` [setting of the relay](../../docs/settings.md) that has no value of its own. Lists may be YAML lists, and `$(POD_NAME)`, `$(POD_INDEX)` and `$(POD_IP)` are replaced in each pod
settings: {}
# -- Rates and quotas that you can [change without a restart](README.md#reload-limits). They are written like `settings`, and override them
limits: {}
# -- Seconds that a stopping node waits for open requests, circuits and calls
drainTimeoutSeconds: 60
# -- Seconds that a removed node has to hand over its blobs. With 0, it does not try, and gets no Role and no token
evacuationTimeoutSeconds: 480
# -- Seconds that a stopping node keeps accepting clients, so that load balancers can catch up
preStopSleepSeconds: 5
# -- Address to listen on. Use `0.0.0.0` if the machines have no IPv6
listenHost: "[::]"
# -- Domain of the Kubernetes cluster
clusterDomain: cluster.local

image:
  # -- Image without its tag. Required unless you use a released chart
  repository: ghcr.io/waystation-relay/waystation
  # -- Tag; unset: the chart's `appVersion`
  tag: ""
  # -- Digest such as `sha256:…`, instead of a tag
  digest: ""
  # -- Image pull policy
  pullPolicy: IfNotPresent
# -- Secrets for a private registry, as `- name: NAME`
imagePullSecrets: []

## Storage

# -- Mount the volumes without running nodes, to [restore a backup](README.md#back-up-and-restore)
restoring: false

persistence:
  # -- Give each node a volume claim. Without one, the libp2p key is lost with its pod, and so are blobs unless they are in PostgreSQL
  enabled: true
  # -- Size of each claim. Without PostgreSQL, blobs can use 80% of it, less a reserve. To change it, see [Enlarge volumes](README.md#enlarge-volumes)
  size: 10Gi
  # -- Storage class; unset: the cluster's default; `-`: none, for volumes that exist already
  storageClass: ""
  # -- Access modes of each claim
  accessModes: [ReadWriteOnce]
  # -- Whether claims stay when the release is uninstalled: `Retain` or `Delete`
  whenDeleted: Retain
  # -- Whether the claims of removed nodes stay: `Retain`, or `Delete` with PostgreSQL
  whenScaled: Retain

postgres:
  # -- Secret with the URL of a database, in which the nodes then keep their blobs: see [PostgreSQL](README.md#postgresql)
  existingSecret: ""
  # -- Key of the URL in that Secret
  key: uri
  tls:
    # -- Secret with the database's `ca.crt`. Nodes then verify the server's certificate and host name, unless the URL has an `sslmode`
    caSecret: ""
    # -- Secret with `tls.crt` and `tls.key`, if the server asks nodes for a certificate
    clientSecret: ""
  # -- Keep only the first node on the database, to [move out](../../docs/chart-recipes.md#move-out-of-postgresql)
  movingOut: false
  # -- [Further databases](../../docs/chart-recipes.md#several-databases) by name, each with nodes of its own. An entry takes `existingSecret`, `key` and `tls` as above, and may override `replicaCount` and `settings`
  databases: {}

## Secrets

clusterSecret:
  # -- Secret with `cluster-secret` (at least 16 bytes), which authenticates the nodes. Unset: the chart generates one
  existingSecret: ""
  # -- Accept `cluster-secondary-secret` of the same Secret as well, [to replace the secret](README.md#replace-a-secret)
  secondary: false

## Clients

service:
  # -- Type of the Service for clients: `ClusterIP`, `NodePort` or `LoadBalancer`
  type: ClusterIP
  # -- Port of the Service for clients without TLS
  port: 8080
  # -- Port on each machine, for `NodePort`; unset: Kubernetes picks one
  nodePort: null
  # -- Annotations, such as those of a cloud's load balancer
  annotations: {}
  # -- `Local` preserves client addresses for rate limits, and `Cluster` lets every machine answer. Unset: `Local` for `LoadBalancer`
  externalTrafficPolicy: ""
  # -- Class of the load balancer
  loadBalancerClass: ""
  # -- Networks that may use the load balancer
  loadBalancerSourceRanges: []
  # -- `SingleStack`, `PreferDualStack` or `RequireDualStack`; for all Services of the chart
  ipFamilyPolicy: ""
  # -- Application protocol of the port, such as `kubernetes.io/ws` for gateways that ask for it
  appProtocol: ""

tls:
  # -- Domains for which the nodes get certificates by ACME: see [TLS](README.md#tls)
  domains: []
  # -- Secret with `tls.crt` and `tls.key`, with which the nodes serve TLS, instead of `tls.domains`
  existingSecret: ""
  # -- Host advertised to TURN clients and libp2p peers, with its port unless that is `tls.port`. Unset: the first of `tls.domains`
  publicAddress: ""
  # -- TLS port of the client Service
  port: 443
  # -- Port on each machine, for `NodePort`; unset: Kubernetes picks one
  nodePort: null
  # -- Port on which the pods listen for TLS
  containerPort: 8443
  # -- Serve clients without TLS as well, and keep `service.port` on a load balancer
  allowPlain: false

vault:
  # -- Serve vaults and agents: see [Only some services](../../docs/chart-recipes.md#only-some-services)
  enabled: true

mailbox:
  # -- Serve mailbox clients
  enabled: true

ingress:
  # -- Create an Ingress. List the controller's networks in `settings.RELAY_TRUSTED_PROXIES`
  enabled: false
  # -- Ingress class; unset: the cluster's default
  className: ""
  # -- Annotations for the ingress controller
  annotations: {}
  # -- Host names; empty: any
  hosts: []
  # -- Certificates, as `- secretName: NAME` with `hosts`
  tls: []

httpRoute:
  # -- Create an HTTPRoute of the Gateway API. List the gateway's networks in `settings.RELAY_TRUSTED_PROXIES`
  enabled: false
  # -- Gateways, as `- name: NAME` with `namespace` and `sectionName`
  parentRefs: []
  # -- Host names; empty: those of the gateway
  hostnames: []
  # -- Annotations of the route
  annotations: {}
  # -- Timeouts of the route. A gateway built on Envoy needs `request: 90s` for long polls; some others refuse the field
  timeouts: {}

## Tokens and push

auth:
  # -- Admit only clients with a token: see [Admit your users only](README.md#admit-your-users-only)
  enabled: false
  # -- Secret with `auth-secret` (text of at least 32 bytes), which signs tokens. Without it, `auth.discovery` or `auth.jwks`, the chart generates one
  existingSecret: ""
  # -- Accept `auth-secondary-secret` of the same Secret as well, [to replace the secret](../../docs/chart-recipes.md#replace-the-secret-of-tokens)
  secondary: false
  # -- Find the public keys of each `auth.issuer` by OpenID discovery
  discovery: false
  jwks:
    # -- URL of a JWK Set with the keys of the first issuer, instead of discovery
    url: ""
    # -- Public keys as JWKs, instead of a URL. Changing them needs no restart
    keys: []
  # -- The `aud` that tokens must have, or a list to accept; required with `auth.discovery` and `auth.jwks`
  audience: ""
  # -- Claim that stands in for a missing `aud`, such as `client_id`, or a list of them
  audienceClaim: ""
  # -- The `iss` that tokens must have, or a list to accept; unset: any
  issuer: ""
  # -- Networks from which keys may be fetched over `http://`, besides loopback
  httpNetworks: []
  # -- Which of `vault`, `mailbox` and `p2p` need a token; empty: all. `[none]` opens a relay that has required tokens
  services: []

webPush:
  # -- Your `mailto:` or `https:` URL for push services, which switches Web Push on: see [Wake devices](../../docs/chart-recipes.md#wake-devices)
  contact: ""
  # -- Secret with `web-push-key`, the private VAPID key (32 bytes in base64 or base64url). Unset: the nodes generate and store one
  existingSecret: ""

## Other regions

federation:
  # -- Federate with clusters in other regions
  enabled: false
  # -- Addresses of all regions, as `https://HOST:7402` or as `wss://HOST` of their ingresses. Regions that are not listed are refused. The list may include this region
  peers: []
  # -- Who may call without being in `peers`: names of certificates, regions if you use a secret, or `"*"` for all that prove themselves
  callers: []
  # -- Secret with `federation-secret`, which must be the same in all regions
  existingSecret: ""
  # -- Accept `federation-secondary-secret` of the same Secret as well, [to replace the secret](../../docs/chart-recipes.md#replace-other-secrets)
  secondary: false
  tls:
    # -- Secret with `tls.crt`, `tls.key` and `ca.crt`, instead of a shared secret
    existingSecret: ""
  # -- Relay id of this region; unset: the name in its certificate, if there is exactly one
  relayId: ""
  service:
    # -- Type of the Service that other clusters call
    type: ClusterIP
    # -- Port of the Service
    port: 7402
    # -- Port on each machine, for `NodePort`; unset: Kubernetes picks one
    nodePort: null
    # -- Annotations, such as those of a cloud's load balancer
    annotations: {}
    # -- `Local` or `Cluster`. Unset: `Local` for `LoadBalancer`
    externalTrafficPolicy: ""
    # -- Class of the load balancer
    loadBalancerClass: ""
    # -- Networks that may use the load balancer
    loadBalancerSourceRanges: []

## libp2p peers

p2p:
  # -- Serve libp2p peers
  enabled: true
  # -- Secret with `p2p-key`, which gives all nodes one peer id. Without `p2p.service.enabled`, the client Service then exposes `p2p.service.port`. Unset: each node has its own id
  existingSecret: ""
  # -- Public addresses of each node, such as `/dns4/$(POD_NAME).relay.example/tcp/4001`
  externalAddresses: []
  service:
    # -- Create a Service for each node. Required for QUIC, and for nodes with separate peer ids
    enabled: false
    # -- Type of the per-node Services
    type: LoadBalancer
    # -- TCP and UDP port of the per-node Services
    port: 4001
    # -- `NodePort` of the first node. The other nodes use the following ports
    firstNodePort: null
    # -- Offer QUIC, over UDP. Disable it if your load balancer cannot mix TCP and UDP
    quic: true
    # -- Annotations; `$(POD_NAME)` and `$(POD_INDEX)` are replaced in them
    annotations: {}
    # -- `Local` or `Cluster`. Unset: `Local` for `LoadBalancer`
    externalTrafficPolicy: ""
    # -- Class of the load balancers
    loadBalancerClass: ""
    # -- Networks that may use the load balancers
    loadBalancerSourceRanges: []

turn:
  # -- Serve TURN on each node. Needs public addresses, so set `hostNetwork` as well: see [TURN](../../docs/chart-recipes.md#turn)
  enabled: false
  # -- Secret with `turn-secret` (at least 16 bytes), which signs credentials for the nodes or [another TURN server](../../docs/chart-recipes.md#turn). Unset: derived from the cluster secret
  existingSecret: ""
  # -- Where clients reach the TURN server: a host name or an IP address. Unset: each node advertises its own address
  publicHost: ""
  tls:
    # -- Secret with `tls.crt` and `tls.key` for `turn.publicHost`, to serve TURN over TLS
    existingSecret: ""
  service:
    # -- Create an optional load balancer for TURN. `turn.publicHost` must resolve to it
    enabled: false
    # -- Offer TCP and TLS as well as UDP. Disable it if your load balancer cannot mix TCP and UDP
    tcp: true
    # -- Annotations, such as those of a cloud's load balancer
    annotations: {}
    # -- `Local` or `Cluster`. Unset: `Local`
    externalTrafficPolicy: ""
    # -- Class of the load balancer
    loadBalancerClass: ""
    # -- Networks that may use the load balancer
    loadBalancerSourceRanges: []

## Operators

admin:
  # -- Open the admin port to other pods. Not needed for `kubectl exec`
  enabled: false
  # -- Secret with `admin-token` (at least 16 characters). Without it or certificates, the chart generates one
  existingSecret: ""
  # -- Secret with `admin-roles`, which names [readers and operators](../../docs/administration.md#roles)
  rolesSecret: ""
  # -- Accept `admin-secondary-token` of the same Secret as well, [to replace the token](../../docs/chart-recipes.md#replace-other-secrets)
  secondary: false
  tls:
    # -- Secret with `tls.crt`, `tls.key` and `ca.crt`. Operators then need a certificate from that authority
    existingSecret: ""

metrics:
  # -- Secret with `metrics-token`, which Prometheus must send; unset: metrics need no token
  existingSecret: ""
  serviceMonitor:
    # -- Create a ServiceMonitor for the Prometheus operator
    enabled: false
    # -- Labels by which Prometheus finds it, such as `release: prometheus`
    labels: {}
    # -- Scrape interval; unset: the Prometheus default
    interval: ""
    # -- Scrape timeout; unset: the Prometheus default
    scrapeTimeout: ""
    # -- Relabelings of targets
    relabelings: []
    # -- Relabelings of metrics
    metricRelabelings: []
  prometheusRule:
    # -- Create a PrometheusRule with the relay's alerts
    enabled: false
    # -- Labels by which Prometheus finds it
    labels: {}
  dashboards:
    # -- Create a ConfigMap for each Grafana dashboard
    enabled: false
    # -- Labels by which Grafana's sidecar finds them
    labels:
      grafana_dashboard: "1"
    # -- Annotations, such as `grafana_folder: Relays`
    annotations: {}
    # -- Namespace in which the sidecar looks; unset: the release's
    namespace: ""

## Availability

autoscaling:
  # -- Add nodes under load
  enabled: false
  # -- Also remove nodes, one every five minutes. Needs PostgreSQL
  scaleDown: false
  # -- Minimum number of nodes, for each database if there are several
  minReplicas: 3
  # -- Maximum number of nodes, for each database if there are several
  maxReplicas: 6
  # -- Average CPU use at which a node is added, in percent of what is requested
  targetCPUUtilizationPercentage: 70

podDisruptionBudget:
  # -- Create a PodDisruptionBudget if there are several nodes
  enabled: true
  # -- Number of nodes that may be evicted at once
  maxUnavailable: 1

# -- How nodes are spread; the chart adds the `labelSelector`
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
# -- Affinity of the pods
affinity: {}
# -- Labels that machines must have
nodeSelector: {}
# -- Taints that the pods tolerate
tolerations: []
# -- Priority class of the pods
priorityClassName: ""

probes:
  # -- Timing of the startup probe. It must leave time to upgrade the store's format
  startup: {periodSeconds: 1, timeoutSeconds: 2, failureThreshold: 900}
  # -- Timing of the readiness probe
  readiness: {periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 2}
  # -- Timing of the liveness probe
  liveness: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}

## Security and resources

networkPolicy:
  # -- Restrict who reaches the pods. Only nodes can then use the cluster ports. Most network plugins ignore it with `hostNetwork`
  enabled: false
  # -- NetworkPolicy peers that may reach the client port and the TLS port; empty: anybody
  clients: []
  # -- NetworkPolicy peers that may reach the federation port; empty: anybody
  federation: []
  # -- NetworkPolicy peers that may reach the libp2p port; empty: anybody
  p2p: []
  # -- NetworkPolicy peers that may reach the ports of the TURN server; empty: anybody
  turn: []
  # -- NetworkPolicy peers that may read metrics; empty: anybody
  metrics: []
  # -- NetworkPolicy peers that may reach the admin port; empty: anybody
  admin: []
  # -- Rules for outgoing traffic. If you set any, only your rules and what the other values need are allowed
  egress: []
  # -- NetworkPolicy peers for push services, ACME, OpenID providers and `auth.jwks.url`, if `egress` is restricted; empty: public addresses
  https: []
  # -- NetworkPolicy peers for the regions in `federation.peers`, if `egress` is restricted; empty: any
  regions: []
  # -- NetworkPolicy peers for the collector in `RELAY_OTLP_ENDPOINT`, if `egress` is restricted; empty: any
  traces: []
  # -- NetworkPolicy peers for all databases, if `egress` is restricted; empty: any
  postgres: []
  # -- Port of the databases' pods, or of their poolers. For further ports, add rules to `networkPolicy.egress`
  postgresPort: 5432

# -- Requests and limits of each node
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 1Gi}
# -- Security context of the pods; the default fits the `restricted` standard
podSecurityContext:
  runAsNonRoot: true
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# -- Security context of the container
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
# -- Use the machines' own network, for TURN, and for libp2p without a load balancer. Allows one node per machine, and does not meet the `restricted` standard
hostNetwork: false

## Names and additions

# -- Name of the chart in labels; cannot be changed by an upgrade
nameOverride: ""
# -- Name of all objects; unset: derived from the release name
fullnameOverride: ""
serviceAccount:
  # -- Create a service account for the pods
  create: false
  # -- Its name; unset: that of the StatefulSet if it is created, and otherwise `default`
  name: ""
  # -- Its annotations, such as a cloud role
  annotations: {}
  # -- Mount its token in all containers
  automount: false
merge:
  # -- `metadata` and `spec` to [merge into the pods](../../docs/chart-recipes.md#adapt-the-pods)
  pod: {}
  # -- The same for each StatefulSet
  statefulSet: {}
# -- Labels of all objects
commonLabels: {}
# -- Labels of the pods
podLabels: {}
# -- Annotations of the pods
podAnnotations: {}
# -- Extra environment variables, as in a pod spec. They override the chart's
extraEnv: []
# -- Extra volumes of the pods
extraVolumes: []
# -- Mounts for the extra volumes
extraVolumeMounts: []
# -- Objects that are created with the release, as YAML or as text; templates in them are rendered
extraObjects: []
