{{/* The relay's settings, and the variables that pass them to the container. */}}

{{/* The part of a claim for blobs. A fifth is for the relay's other data and for files that RocksDB rewrites. */}}
{{- define "waystation.storageBytes" -}}
{{- $size := include "waystation.bytes" .Values.persistence.size | float64 -}}
{{- $reserve := get (.Values.settings | default dict) "RELAY_DISK_RESERVE_BYTES" | default 268435456 -}}
{{- subf (mulf 0.8 $size) (include "waystation.settingBytes" $reserve | float64) | floor | printf "%.0f" -}}
{{- end -}}

{{/* Two releases with the same secret must not become one cluster. An id has 64 characters at most. */}}
{{- define "waystation.clusterId" -}}
{{- $id := printf "%s.%s" .Release.Namespace (include "waystation.fullname" .) -}}
{{- if gt (len $id) 64 }}{{ $id = printf "%s.%s" (trunc 55 $id) (sha256sum $id | trunc 8) }}{{ end -}}
{{- $id -}}
{{- end -}}

{{/* The services, with commas between. Credentials for another TURN server count as TURN. */}}
{{- define "waystation.services" -}}
{{- $givesCredentials := and .Values.p2p.enabled .Values.turn.existingSecret -}}
{{- $services := list -}}
{{- if .Values.vault.enabled }}{{ $services = append $services "vault" }}{{ end -}}
{{- if .Values.mailbox.enabled }}{{ $services = append $services "mailbox" }}{{ end -}}
{{- if .Values.p2p.enabled }}{{ $services = append $services "p2p" }}{{ end -}}
{{- if or .Values.turn.enabled $givesCredentials }}{{ $services = append $services "turn" }}{{ end -}}
{{- join "," $services -}}
{{- end -}}

{{/* Settings that the chart makes, unless `settings` has them. */}}
{{- define "waystation.defaultSettings" -}}
RELAY_ADVERTISE_HOST: $(POD_IP)
RELAY_CLUSTER_ID: {{ include "waystation.clusterId" . | quote }}
# The dot at the end saves a pod six of eight DNS questions.
RELAY_CLUSTER_SEEDS: {{ include "waystation.headless" . }}.{{ .Release.Namespace }}.svc.{{ trimSuffix "." .Values.clusterDomain }}.:7401
{{- with .Values.probes.readiness }}
# A pod that an operator drains leaves its Service when its probe has failed often enough.
RELAY_DRAIN_DELAY_SECS: {{ mul (int (.periodSeconds | default 10)) (int (.failureThreshold | default 3)) | add (int $.Values.preStopSleepSeconds) | quote }}
{{- end }}
# CoreDNS remembers for 30 seconds that the seeds' name did not exist.
RELAY_JOIN_TIMEOUT_SECS: "45"
RELAY_LOG_FORMAT: json
{{- if not (include "waystation.usesPostgres" .) }}
RELAY_MAX_STORAGE_BYTES: {{ include "waystation.storageBytes" . | quote }}
{{- end }}
{{- if .Values.metrics.existingSecret }}
RELAY_METRICS_TOKEN_FILE: /etc/waystation/metrics-token
{{- end }}
RELAY_PUBLIC_METRICS: "false"
{{- if .Values.turn.enabled }}
RELAY_TURN_LINK_ADDR: {{ printf "%s:7403" .Values.listenHost | quote }}
{{- end }}
{{- end -}}

{{/* Settings on which other parts of the chart depend: `settings` cannot change them, see _checks.tpl. */}}
{{- define "waystation.fixedSettings" -}}
{{- $host := .Values.listenHost -}}
RELAY_NODE_ID: $(POD_NAME)
RELAY_REGION: {{ .Values.region | quote }}
RELAY_DATA_DIR: /data
RELAY_DRAIN_TIMEOUT_SECS: {{ .Values.drainTimeoutSeconds | int | quote }}
{{- with include "waystation.evacuates" . }}
RELAY_EVACUATION_TIMEOUT_SECS: {{ quote . }}
RELAY_KUBERNETES_ACCOUNT_DIR: /etc/waystation/kubernetes
{{- if not $.Values.persistence.enabled }}
RELAY_KUBERNETES_EPHEMERAL: "true"
{{- end }}
{{- end }}
{{- with include "waystation.tls" . | fromYaml }}
{{- /* A node with TLS serves clients on its plain port only if that port's address is set. */}}
{{- if .servesPlain }}
RELAY_LISTEN_ADDR: {{ printf "%s:8080" $host | quote }}
{{- end }}
{{- if .enabled }}
RELAY_TLS_LISTEN_ADDR: {{ printf "%s:%d" $host (int .containerPort) | quote }}
RELAY_TLS_DOMAINS: {{ include "waystation.text" .domains | quote }}
RELAY_TLS_PUBLIC_ADDR: {{ quote .publicAddress }}
{{- end }}
{{- if .existingSecret }}
RELAY_TLS_CERT: /etc/waystation/tls/tls.crt
RELAY_TLS_KEY: /etc/waystation/tls/tls.key
{{- end }}
{{- end }}
{{- if not (and .Values.vault.enabled .Values.mailbox.enabled) }}
RELAY_SERVICES: {{ include "waystation.services" . | quote }}
{{- end }}
RELAY_METRICS_ADDR: {{ printf "%s:9090" $host | quote }}
RELAY_GRPC_ADDR: {{ printf "%s:7400" $host | quote }}
RELAY_GOSSIP_ADDR: {{ printf "%s:7401" $host | quote }}
RELAY_CLUSTER_SECRET_FILE: /etc/waystation/cluster-secret
{{- if .Values.clusterSecret.secondary }}
RELAY_CLUSTER_SECONDARY_SECRET_FILE: /etc/waystation/cluster-secondary-secret
{{- end }}
{{- include "waystation.postgresSettings" . }}
{{- with include "waystation.auth" . | fromYaml }}
{{- if and .enabled .hasSecret }}
RELAY_AUTH_SECRET_FILE: /etc/waystation/auth-secret
{{- end }}
{{- if .secondary }}
RELAY_AUTH_SECONDARY_SECRET_FILE: /etc/waystation/auth-secondary-secret
{{- end }}
RELAY_AUTH_JWKS: {{ ternary .url "/etc/waystation/jwks.json" (empty .keys) | quote }}
RELAY_AUTH_AUDIENCE: {{ quote .audience }}
RELAY_AUTH_AUDIENCE_CLAIM: {{ quote .audienceClaim }}
RELAY_AUTH_ISSUER: {{ quote .issuer }}
{{- /* With several issuers, the relay would discover keys by default. */}}
{{- if or .discovery .hasSeveralIssuers }}
RELAY_AUTH_DISCOVERY: {{ quote .discovery }}
{{- end }}
RELAY_AUTH_HTTP_NETWORKS: {{ quote .httpNetworks }}
RELAY_AUTH_SERVICES: {{ include "waystation.text" .services | quote }}
{{- end }}
{{- with .Values.webPush }}
RELAY_WEB_PUSH_CONTACT: {{ .contact | default "" | quote }}
{{- if .existingSecret }}
RELAY_WEB_PUSH_KEY_FILE: /etc/waystation/web-push-key
{{- end }}
{{- end }}
{{- with .Values.federation }}
{{- if .enabled }}
RELAY_FEDERATION_ENABLED: "true"
RELAY_FEDERATION_ADDR: {{ printf "%s:7402" $host | quote }}
RELAY_FEDERATION_PEERS: {{ include "waystation.text" .peers | quote }}
RELAY_FEDERATION_CALLERS: {{ include "waystation.text" .callers | quote }}
RELAY_FEDERATION_RELAY_ID: {{ .relayId | quote }}
{{- if .existingSecret }}
RELAY_FEDERATION_SECRET_FILE: /etc/waystation/federation-secret
{{- if .secondary }}
RELAY_FEDERATION_SECONDARY_SECRET_FILE: /etc/waystation/federation-secondary-secret
{{- end }}
{{- else if .tls.existingSecret }}
RELAY_FEDERATION_TLS_CERT: /etc/waystation/federation-tls/tls.crt
RELAY_FEDERATION_TLS_KEY: /etc/waystation/federation-tls/tls.key
RELAY_FEDERATION_TLS_CA: /etc/waystation/federation-tls/ca.crt
{{- end }}
{{- end }}
{{- end }}
RELAY_P2P_ENABLED: {{ .Values.p2p.enabled | quote }}
{{- if .Values.p2p.enabled }}
RELAY_P2P_PORT: "4001"
RELAY_P2P_EXTERNAL_ADDRS: {{ include "waystation.text" .Values.p2p.externalAddresses | quote }}
{{- if .Values.p2p.existingSecret }}
RELAY_P2P_KEY_FILE: /etc/waystation/p2p-key
{{- end }}
{{- end }}
# Where the nodes do not serve TURN, they still give credentials for another server whose secret they have.
RELAY_TURN_EXTERNAL: {{ not .Values.turn.enabled | quote }}
RELAY_TURN_PUBLIC_HOST: {{ .Values.turn.publicHost | quote }}
{{- if .Values.turn.existingSecret }}
RELAY_TURN_SECRET_FILE: /etc/waystation/turn-secret
{{- end }}
{{- if .Values.turn.tls.existingSecret }}
RELAY_TURN_TLS_CERT: /etc/waystation/turn-tls/tls.crt
RELAY_TURN_TLS_KEY: /etc/waystation/turn-tls/tls.key
{{- end }}
{{- if .Values.admin.enabled }}
RELAY_ADMIN_ADDR: {{ printf "%s:9091" $host | quote }}
{{- if hasKey (include "waystation.secrets" . | fromYaml) "admin.existingSecret" }}
RELAY_ADMIN_TOKEN_FILE: /etc/waystation/admin-token
{{- if .Values.admin.secondary }}
RELAY_ADMIN_SECONDARY_TOKEN_FILE: /etc/waystation/admin-secondary-token
{{- end }}
{{- end }}
{{- if .Values.admin.rolesSecret }}
RELAY_ADMIN_ROLES_FILE: /etc/waystation/admin-roles
{{- end }}
{{- if .Values.admin.tls.existingSecret }}
RELAY_ADMIN_TLS_CERT: /etc/waystation/admin-tls/tls.crt
RELAY_ADMIN_TLS_KEY: /etc/waystation/admin-tls/tls.key
RELAY_ADMIN_TLS_CA: /etc/waystation/admin-tls/ca.crt
{{- end }}
{{- end }}
{{- end -}}

{{/* The ports for TURN clients. They are told the ports on which nodes listen, so a Service has the same. */}}
{{- define "waystation.turnPorts" -}}
{{- $settings := .Values.settings | default dict -}}
- {name: turn, port: {{ $settings.RELAY_TURN_UDP_PORT | default 3478 | int }}, protocol: UDP}
- {name: turn-tcp, port: {{ $settings.RELAY_TURN_TCP_PORT | default 3478 | int }}, protocol: TCP}
{{- if .Values.turn.tls.existingSecret }}
- {name: turn-tls, port: {{ $settings.RELAY_TURN_TLS_PORT | default 5349 | int }}, protocol: TCP}
{{- end }}
{{- end -}}

{{/* All settings that have a value, as YAML. */}}
{{- define "waystation.settings" -}}
{{- $settings := include "waystation.defaultSettings" . | fromYaml -}}
{{- range $name, $value := .Values.settings }}{{ $_ := set $settings $name (include "waystation.text" $value) }}{{ end -}}
{{- /* A variable would override the file. */ -}}
{{- range $name, $value := .Values.limits }}{{ $_ := unset $settings $name }}{{ end -}}
{{- if .Values.limits }}{{ $_ := set $settings "RELAY_CONFIG" "/etc/waystation/limits.toml" }}{{ end -}}
{{- $settings = mergeOverwrite $settings (include "waystation.fixedSettings" . | fromYaml) -}}
{{- range $name, $value := $settings }}
{{- if ne $value "" }}
{{ $name }}: {{ $value | quote }}
{{- end }}
{{- end }}
{{- end -}}

{{/*
The container's variables. A variable stands before those that refer to it as $(NAME), and no name stands twice,
which server-side apply refuses.
*/}}
{{- define "waystation.env" -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_INDEX
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- $extra := dict }}
{{- range .Values.extraEnv }}
{{- $_ := set $extra .name true }}
- name: {{ .name }}
  {{- if .valueFrom }}
  valueFrom: {{- toYaml .valueFrom | nindent 4 }}
  {{- else }}
  value: {{ include "waystation.text" .value | quote }}
  {{- end }}
{{- end }}
{{- /* The relay refuses to have both. */}}
{{- if hasKey $extra "RELAY_METRICS_TOKEN" }}{{ $_ := set $extra "RELAY_METRICS_TOKEN_FILE" true }}{{ end }}
{{- range $name, $value := include "waystation.settings" . | fromYaml }}
{{- if not (hasKey $extra $name) }}
- name: {{ $name }}
  value: {{ $value | quote }}
{{- end }}
{{- end }}
{{- end -}}
