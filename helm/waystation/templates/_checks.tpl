{{/* Rules for values that a schema cannot express. Each message names a value and the cure, and all come at once. */}}

{{- define "waystation.check" -}}
{{- $wrong := include "waystation.eachGroup" (dict "root" . "template" "waystation.checkGroup") -}}
{{- range list "databases" "liveRetiredGroups" }}{{ $wrong = print $wrong (include (printf "waystation.check.%s" .) $) }}{{ end -}}
{{- /* Groups share most values, and so most mistakes. */ -}}
{{- if $wrong }}{{ fail (print "these values cannot be used:\n" (splitList "\n- " $wrong | uniq | join "\n- ")) }}{{ end -}}
{{- end -}}

{{- define "waystation.checkGroup" -}}
{{- $checks := list "name" "settings" "locks" "federation" "storage" "postgres" "memory" "scaling" "services" "clients" "tls" "auth" "webPush" "turn" "operators" "merge" -}}
{{- $checks = concat $checks (list "liveSecrets" "liveAuth" "liveClaims" "liveSelector" "liveName" "liveNodes" "liveStoppedNodes" "liveMovingIn" "liveMovingOut" "livePorts") -}}
{{- range $checks }}{{ include (printf "waystation.check.%s" .) $ }}{{ end -}}
{{- end -}}

{{- define "waystation.check.name" -}}
{{- if not (regexMatch "^[a-z]" (include "waystation.fullname" .)) }}
- fullnameOverride: the names of Services must begin with a letter, and the release's does not; set it, for example to relay
{{- end }}
{{- end -}}

{{/* Settings that other values decide, and secrets, which everybody who may see the pod would read. */}}
{{- define "waystation.ownedSettings" -}}
RELAY_ACME_EAB_KEY: put it into a Secret, and refer to that in extraEnv
RELAY_ADMIN_ADDR: set admin.enabled instead
RELAY_ADMIN_ROLES_FILE: set admin.rolesSecret instead
RELAY_ADMIN_SECONDARY_TOKEN_FILE: set admin.secondary instead
RELAY_ADMIN_TLS_CA: set admin.tls.existingSecret instead
RELAY_ADMIN_TLS_CERT: set admin.tls.existingSecret instead
RELAY_ADMIN_TLS_KEY: set admin.tls.existingSecret instead
RELAY_ADMIN_TOKEN_FILE: set admin.existingSecret instead
RELAY_AUTH_AUDIENCE: set auth.audience instead
RELAY_AUTH_AUDIENCE_CLAIM: set auth.audienceClaim instead
RELAY_AUTH_DISCOVERY: set auth.discovery instead
RELAY_AUTH_HTTP_NETWORKS: set auth.httpNetworks instead
RELAY_AUTH_ISSUER: set auth.issuer instead
RELAY_AUTH_JWKS: set auth.jwks.url or auth.jwks.keys instead
RELAY_AUTH_SECONDARY_SECRET: put it into the Secret for tokens, and set auth.secondary
RELAY_AUTH_SECONDARY_SECRET_FILE: set auth.secondary instead
RELAY_AUTH_SECRET: put it into a Secret, and name that in auth.existingSecret
RELAY_AUTH_SECRET_FILE: set auth.existingSecret instead
RELAY_AUTH_SERVICES: set auth.services instead
RELAY_CLUSTER_SECONDARY_SECRET: put it into the Secret of the cluster, and set clusterSecret.secondary
RELAY_CLUSTER_SECONDARY_SECRET_FILE: set clusterSecret.secondary instead
RELAY_CLUSTER_SECRET: put it into a Secret, and name that in clusterSecret.existingSecret
RELAY_CLUSTER_SECRET_FILE: set clusterSecret.existingSecret instead
RELAY_DATA_DIR: it is always /data, see persistence
RELAY_DRAIN_TIMEOUT_SECS: set drainTimeoutSeconds instead
RELAY_EVACUATION_TIMEOUT_SECS: set evacuationTimeoutSeconds instead
RELAY_FEDERATION_ADDR: set federation.enabled instead
RELAY_FEDERATION_CALLERS: set federation.callers instead
RELAY_FEDERATION_ENABLED: set federation.enabled instead
RELAY_FEDERATION_OPERATOR_SECRET: put it into a Secret, and refer to that in extraEnv
RELAY_FEDERATION_PEERS: set federation.peers instead
RELAY_FEDERATION_RELAY_ID: set federation.relayId instead
RELAY_FEDERATION_SECONDARY_SECRET: put it into the Secret of the federation, and set federation.secondary
RELAY_FEDERATION_SECONDARY_SECRET_FILE: set federation.secondary instead
RELAY_FEDERATION_SECRET: put it into a Secret, and name that in federation.existingSecret
RELAY_FEDERATION_SECRET_FILE: set federation.existingSecret instead
RELAY_FEDERATION_TLS_CA: set federation.tls.existingSecret instead
RELAY_FEDERATION_TLS_CERT: set federation.tls.existingSecret instead
RELAY_FEDERATION_TLS_KEY: set federation.tls.existingSecret instead
RELAY_GOSSIP_ADDR: set listenHost instead
RELAY_GRPC_ADDR: set listenHost instead
RELAY_KUBERNETES_ACCOUNT_DIR: set evacuationTimeoutSeconds instead
RELAY_KUBERNETES_EPHEMERAL: it follows persistence.enabled
RELAY_LISTEN_ADDR: set listenHost, service.port for the port, or tls.allowPlain instead
RELAY_METRICS_ADDR: set listenHost instead
RELAY_METRICS_TOKEN: put it into a Secret, and name that in metrics.existingSecret
RELAY_NODE_ID: remove it, each node has the name of its pod
RELAY_NOISE_STATIC_KEY: put it into a Secret, and refer to that in extraEnv
RELAY_P2P_ENABLED: set p2p.enabled instead
RELAY_P2P_EXTERNAL_ADDRS: set p2p.externalAddresses instead
RELAY_P2P_GIF_API_KEY: put it into a Secret, and refer to that in extraEnv
RELAY_P2P_KEY: put it into a Secret, and name that in p2p.existingSecret
RELAY_P2P_KEY_FILE: set p2p.existingSecret instead
RELAY_P2P_PORT: it is always 4001, set p2p.service.port instead
RELAY_POSTGRES_URL: put it into a Secret, and name that in postgres.existingSecret
RELAY_POSTGRES_URL_FILE: set postgres.existingSecret instead
RELAY_REGION: set region instead
RELAY_SERVICES: set vault.enabled, mailbox.enabled, p2p.enabled and turn.enabled instead
RELAY_TLS_CERT: set tls.existingSecret instead
RELAY_TLS_DOMAINS: set tls.domains instead
RELAY_TLS_KEY: set tls.existingSecret instead
RELAY_TLS_LISTEN_ADDR: set listenHost, and tls.containerPort for the port, instead
RELAY_TLS_PUBLIC_ADDR: set tls.publicAddress instead
RELAY_TURN_EXTERNAL: set turn.enabled instead
RELAY_TURN_PUBLIC_HOST: set turn.publicHost instead
RELAY_TURN_SECONDARY_SECRET: put it into a Secret, and refer to that in extraEnv
RELAY_TURN_SECRET: put it into a Secret, and name that in turn.existingSecret
RELAY_TURN_SECRET_FILE: set turn.existingSecret instead
RELAY_TURN_TLS_CERT: set turn.tls.existingSecret instead
RELAY_TURN_TLS_KEY: set turn.tls.existingSecret instead
RELAY_VAULT_PUSH_ACCESS_TOKEN: put it into a Secret, and refer to that in extraEnv
RELAY_WEB_PUSH_CONTACT: set webPush.contact instead
RELAY_WEB_PUSH_KEY: put it into a Secret, and name that in webPush.existingSecret
RELAY_WEB_PUSH_KEY_FILE: set webPush.existingSecret instead
{{- end -}}

{{- define "waystation.check.settings" -}}
{{- $owned := include "waystation.ownedSettings" . | fromYaml -}}
{{- range $name, $value := .Values.settings }}
{{- with get $owned $name }}
- settings.{{ $name }}: {{ . }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The chart leaves out an empty setting, so the relay would not learn that its lock was lost on the way. */}}
{{- define "waystation.check.locks" -}}
{{- $locks := list "RELAY_FEDERATION_PINS" "RELAY_METRICS_TOKEN_FILE" "RELAY_TURN_USERS_FILE" -}}
{{- $locks = concat $locks (list "RELAY_P2P_RESERVATION_PEERS" "RELAY_P2P_RESERVATION_PEERS_FILE") -}}
{{- range $name, $value := .Values.settings }}
{{- if and (has $name $locks) (not (include "waystation.text" $value | replace "," "" | trim)) }}
- settings.{{ $name }}: it is empty, which would leave open what it is to close; give it a value, or remove it
{{- end }}
{{- end }}
{{- end -}}

{{- define "waystation.check.federation" -}}
{{- $settings := .Values.settings | default dict -}}
{{- $insecure := eq (include "waystation.text" $settings.RELAY_FEDERATION_INSECURE) "true" -}}
{{- $named := or (ne .Values.region "default") $settings.RELAY_CLUSTER_ID -}}
{{- with .Values.federation }}
{{- range .peers }}
{{- if not (regexMatch "^(https?|wss?)://[^/]+((/[^/?]+)*/federation)?/?$" .) }}
- federation.peers: {{ . }} is no URL, or its path does not end in /federation; write it like https://relay.example:7402
{{- end }}
{{- end }}
{{- if and .peers (not .enabled) }}
- federation.peers: nobody calls them; set federation.enabled=true
{{- end }}
{{- if and .enabled (not $named) }}
- region: clusters that federate need different names; set it to this region's
{{- end }}
{{- if and .enabled (not .existingSecret) (not .tls.existingSecret) (not $insecure) }}
- federation.enabled: clusters must prove themselves; set federation.existingSecret, the same for all, or federation.tls.existingSecret
{{- end }}
{{- if and .secondary (not .existingSecret) }}
- federation.secondary: there is no secret to replace; remove it, or set federation.existingSecret
{{- end }}
{{- if and .existingSecret .tls.existingSecret }}
- federation.existingSecret: clusters prove themselves in one way; remove it or federation.tls.existingSecret
{{- end }}
{{- end }}
{{- end -}}

{{- define "waystation.check.storage" -}}
{{- $settings := .Values.settings | default dict -}}
{{- $isSized := or $settings.RELAY_MAX_STORAGE_BYTES (.Values.limits | default dict).RELAY_MAX_STORAGE_BYTES (include "waystation.usesPostgres" .) -}}
{{- if eq (include "waystation.bytes" .Values.persistence.size) "0" }}
- persistence.size: {{ .Values.persistence.size }} is no size that Kubernetes knows; write it like 10Gi
{{- else if and (not $isSized) (lt (include "waystation.storageBytes" . | int64) 1048576) }}
- persistence.size: {{ .Values.persistence.size }} leaves no room for blobs beside the reserve of RELAY_DISK_RESERVE_BYTES; take 1Gi or more
{{- end }}
{{- end -}}

{{/* Kubernetes refuses such a pod, and who raises the request may not know of the chart's limit. */}}
{{- define "waystation.check.memory" -}}
{{- $resources := .Values.resources | default dict -}}
{{- $request := dig "requests" "memory" "0" $resources -}}
{{- $limit := dig "limits" "memory" $request $resources | default $request -}}
{{- if gt (include "waystation.bytes" $request | int64) (include "waystation.bytes" $limit | int64) }}
- resources.limits.memory: {{ $limit }} is less than resources.requests.memory; set it to {{ $request }} or more
{{- end }}
{{- end -}}

{{- define "waystation.check.scaling" -}}
{{- $hasBlobs := and .Values.persistence.enabled (not (include "waystation.usesPostgres" .)) -}}
{{- if and $hasBlobs (eq .Values.persistence.whenScaled "Delete") }}
- persistence.whenScaled: without PostgreSQL, a volume would be deleted even if its evacuation fails; set it to Retain
{{- end }}
{{- with .Values.autoscaling }}
{{- if and .enabled (lt (int .maxReplicas) (int .minReplicas)) }}
- autoscaling.maxReplicas: {{ int .maxReplicas }} is less than autoscaling.minReplicas; set it to {{ int .minReplicas }} or more
{{- end }}
{{- end }}
{{- end -}}

{{- define "waystation.check.services" -}}
{{- if not (include "waystation.services" .) }}
- vault.enabled: the nodes would serve nothing; set it, mailbox.enabled, p2p.enabled or turn.enabled to true
{{- end }}
{{- end -}}

{{- define "waystation.check.clients" -}}
{{- if and .Values.httpRoute.enabled (not .Values.httpRoute.parentRefs) }}
- httpRoute.parentRefs: a route needs a gateway; set httpRoute.parentRefs[0].name
{{- end }}
{{- $p2p := .Values.p2p.service }}
{{- if and .Values.p2p.enabled $p2p.enabled $p2p.firstNodePort (ne $p2p.type "NodePort") }}
- p2p.service.firstNodePort: is for p2p.service.type=NodePort only; set that, or remove it
{{- end }}
{{- if and $p2p.enabled (not .Values.p2p.enabled) }}
- p2p.service.enabled: there are no libp2p ports; set p2p.enabled=true
{{- end }}
{{- end -}}

{{- define "waystation.check.turn" -}}
{{- $settings := .Values.settings | default dict -}}
{{- with .Values.turn }}
{{- $isOther := and .existingSecret (not .enabled) (not $settings.RELAY_TURN_PUBLIC_IP) -}}
{{- if and (or .service.enabled $isOther) (not .publicHost) }}
- turn.publicHost: clients must be told where the TURN server is; set it to its host name or IP address
{{- end }}
{{- if and (or .service.enabled .tls.existingSecret) (not .enabled) }}
- turn.enabled: there is no TURN server for turn.service and turn.tls; set it to true
{{- end }}
{{- $isOff := regexMatch "^(f(alse)?|0|no?|off|disabled)$" (include "waystation.text" $settings.RELAY_TURN_ENABLED | lower) }}
{{- if and .enabled $isOff }}
- settings.RELAY_TURN_ENABLED: remove it, or set turn.enabled=false
{{- end }}
{{- end }}
{{- end -}}

{{- define "waystation.check.operators" -}}
{{- if and .Values.admin.rolesSecret (not .Values.admin.enabled) }}
- admin.rolesSecret: no other pod reaches the admin port; set admin.enabled=true
{{- end }}
{{- if and .Values.admin.secondary (not (hasKey (include "waystation.secrets" . | fromYaml) "admin.existingSecret")) }}
- admin.secondary: there is no token to replace; remove it, or set admin.enabled=true and admin.existingSecret
{{- end }}
{{- end -}}
