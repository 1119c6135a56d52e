{{- with .Values.networkPolicy }}
{{- if .enabled }}
{{- $nodes := dict "podSelector" (dict "matchLabels" (include "waystation.selectorLabels" $ | fromYaml)) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "waystation.metadata" (dict "root" $) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "waystation.selectorLabels" $ | nindent 6 }}
  policyTypes: {{ ternary (list "Ingress" "Egress") (list "Ingress") (not (empty .egress)) | toJson }}
  ingress:
    - from: [{{ toJson $nodes }}]
      ports:
        - {port: grpc}
        - {port: gossip, protocol: UDP}
        {{- if $.Values.turn.enabled }}
        {{- with get (include "waystation.settings" $ | fromYaml) "RELAY_TURN_LINK_ADDR" | splitList ":" | last | int }}
        - {port: {{ . }}, protocol: UDP}
        {{- end }}
        {{- end }}
    {{- /* `helm test` connects as clients do, and asks each node for its problems. */}}
    {{- $test := dict "podSelector" (dict "matchLabels" (include "waystation.commandLabels" (dict "root" $ "suffix" "-test") | fromYaml)) }}
    {{- $clients := and .clients (append .clients $test) }}
    {{- $metrics := and .metrics (append .metrics $test) }}
    {{- $clientPorts := list (dict "port" "http") }}
    {{- if (include "waystation.tls" $ | fromYaml).enabled }}{{ $clientPorts = append $clientPorts (dict "port" "tls") }}{{ end }}
    {{- include "waystation.allowed" (dict "from" $clients "ports" $clientPorts) | nindent 4 }}
    {{- include "waystation.allowed" (dict "from" $metrics "ports" (list (dict "port" "metrics"))) | nindent 4 }}
    {{- if $.Values.federation.enabled }}
    {{- include "waystation.allowed" (dict "from" .federation "ports" (list (dict "port" "federation"))) | nindent 4 }}
    {{- end }}
    {{- if $.Values.p2p.enabled }}
    {{- include "waystation.allowed" (dict "from" .p2p "ports" (list (dict "port" 4001) (dict "port" 4001 "protocol" "UDP"))) | nindent 4 }}
    {{- end }}
    {{- if $.Values.turn.enabled }}
    {{- $ports := list }}
    {{- range include "waystation.turnPorts" $ | fromYamlArray }}{{ $ports = append $ports (omit . "name") }}{{ end }}
    {{- $settings := $.Values.settings | default dict }}
    {{- $first := $settings.RELAY_TURN_PORT_RANGE_START | default 49152 | int }}
    {{- $last := $settings.RELAY_TURN_PORT_RANGE_END | default 65535 | int }}
    {{- $ports = append $ports (dict "port" $first "endPort" $last "protocol" "UDP") }}
    {{- include "waystation.allowed" (dict "from" .turn "ports" $ports) | nindent 4 }}
    {{- end }}
    {{- if $.Values.admin.enabled }}
    {{- include "waystation.allowed" (dict "from" .admin "ports" (list (dict "port" "admin"))) | nindent 4 }}
    {{- end }}
  {{- if .egress }}
  egress:
    - to: [{{ toJson $nodes }}]
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
    {{- if or (include "waystation.postgres" $ | fromYaml).existingSecret (include "waystation.databases" $ | fromJson) }}
    - ports: [{port: {{ int .postgresPort }}}]
      {{- with .postgres }}
      to: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- $httpsPorts := include "waystation.httpsPorts" $ | fromJsonArray }}
    {{- if $httpsPorts }}
    - ports: {{ toJson $httpsPorts }}
      to: {{- .https | default (include "waystation.publicNetworks" $ | fromYamlArray) | toYaml | nindent 8 }}
    {{- end }}
    {{- if and $.Values.federation.enabled $.Values.federation.peers }}
    - ports: {{ include "waystation.portsOfUrls" $.Values.federation.peers }}
      {{- with .regions }}
      to: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- with get ($.Values.settings | default dict) "RELAY_OTLP_ENDPOINT" }}
    - ports: {{ include "waystation.portsOfUrls" (list .) }}
      {{- with $.Values.networkPolicy.traces }}
      to: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- if $.Values.turn.enabled }}
    {{- /* TURN relays to any port of the other side of a call, and by default only to public addresses. */}}
    - ports: [{port: 1, endPort: 65535, protocol: UDP}]
      to: {{- include "waystation.publicNetworks" $ | nindent 8 }}
    {{- end }}
    {{- toYaml .egress | nindent 4 }}
---
# Lets the pod of `helm test` out of a namespace that denies all traffic by default.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "waystation.metadata" (dict "root" $ "suffix" "-test") | nindent 2 }}
spec:
  podSelector: {{ toJson $test.podSelector }}
  policyTypes: [Egress]
  egress:
    - to: [{{ toJson $nodes }}]
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
    {{- toYaml .egress | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}

{{- /* A rule for ports: without anybody in `from`, everybody may. */ -}}
{{- define "waystation.allowed" -}}
- ports: {{ toJson .ports }}
  {{- with .from }}
  from: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end -}}

{{- define "waystation.portOfUrl" -}}
{{- $url := urlParse . -}}
{{- $usual := ternary 443 80 (has $url.scheme (list "https" "wss")) -}}
{{- regexFind ":[0-9]+$" $url.host | trimPrefix ":" | default $usual -}}
{{- end -}}

{{- /* The ports of a list of URLs, as a JSON list. */ -}}
{{- define "waystation.portsOfUrls" -}}
{{- $ports := list -}}
{{- range . -}}
{{- $ports = append $ports (dict "port" (include "waystation.portOfUrl" . | int)) -}}
{{- end -}}
{{- uniq $ports | toJson -}}
{{- end -}}

{{- /* The ports of push services, the certificate authority and the servers of public keys, as a JSON list. */ -}}
{{- define "waystation.httpsPorts" -}}
{{- $ports := list -}}
{{- if or .Values.webPush.contact .Values.tls.domains }}{{ $ports = append $ports (dict "port" 443) }}{{ end -}}
{{- $auth := include "waystation.auth" . | fromYaml -}}
{{- $urls := list $auth.url -}}
{{- if $auth.discovery -}}
{{- $urls = concat $urls $auth.discoverable -}}
{{- /* An issuer may keep its keys on another server. */ -}}
{{- $ports = append $ports (dict "port" 443) -}}
{{- end -}}
{{- range $urls -}}
{{- if hasPrefix "https://" . -}}
{{- $ports = append $ports (dict "port" (include "waystation.portOfUrl" . | int)) -}}
{{- end -}}
{{- end -}}
{{- uniq $ports | toJson -}}
{{- end -}}

{{- /* Push services have no fixed addresses, but a rule for all addresses would open the cluster's own network. */ -}}
{{- define "waystation.publicNetworks" -}}
- ipBlock:
    cidr: 0.0.0.0/0
    except: [10.0.0.0/8, 100.64.0.0/10, 169.254.0.0/16, 172.16.0.0/12, 192.168.0.0/16]
- ipBlock:
    cidr: 2000::/3
{{- end -}}
