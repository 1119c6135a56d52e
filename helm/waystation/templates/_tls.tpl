{{/* The TLS port for clients. */}}

{{/*
The values of `tls` as YAML, with `enabled`, and with what follows for the port without TLS:
  servesPlain   whether the pods serve clients on it
  listsPlain    whether the Service for clients has it
  plainService  the Service by which an Ingress or a gateway reaches it
*/}}
{{- define "waystation.tls" -}}
{{- $tls := .Values.tls -}}
{{- $port := int $tls.port -}}
{{- $public := $tls.publicAddress | default (first ($tls.domains | default list)) | default "" -}}
{{- if regexMatch "^[^\\[]*:.*:" $public }}{{ $public = printf "[%s]" $public }}{{ end -}}
{{- /* Without a port, clients would be told that of the pods. */ -}}
{{- if and $public (not (regexMatch ":[0-9]+$" $public)) }}{{ $public = printf "%s:%d" $public $port }}{{ end -}}
{{- $enabled := not (empty (or $tls.domains $tls.existingSecret)) -}}
{{- $isPlainOpen := or (not $enabled) (not (empty $tls.allowPlain)) -}}
{{- $hasProxy := not (empty (or .Values.ingress.enabled .Values.httpRoute.enabled)) -}}
{{- /* An authority sends its HTTP challenge to port 80, which may be public as long as it serves no clients. */ -}}
{{- $isForAcme := and (not (empty $tls.domains)) (eq (int .Values.service.port) 80) (not $hasProxy) -}}
{{- $listsPlain := or $isPlainOpen $isForAcme (eq .Values.service.type "ClusterIP") -}}
enabled: {{ $enabled }}
servesPlain: {{ or $isPlainOpen $hasProxy }}
listsPlain: {{ $listsPlain }}
plainService: {{ print (include "waystation.fullname" .) (ternary "" "-plain" $listsPlain) | quote }}
domains: {{ $tls.domains | default list | toJson }}
existingSecret: {{ quote $tls.existingSecret }}
publicAddress: {{ quote $public }}
port: {{ $port }}
nodePort: {{ int $tls.nodePort }}
containerPort: {{ int $tls.containerPort }}
{{- end -}}

{{- define "waystation.check.tls" -}}
{{- with include "waystation.tls" . | fromYaml }}
{{- if and .publicAddress (not .enabled) }}
- tls.publicAddress: there is no TLS port; set tls.domains or tls.existingSecret
{{- end }}
{{- if and .existingSecret .domains }}
- tls.domains: certificates come from one source; remove it or tls.existingSecret
{{- else if and .existingSecret (not .publicAddress) }}
- tls.publicAddress: TURN clients and libp2p peers must be told where the TLS port is; set it to the certificate's name
{{- end }}
{{- if and $.Values.service.nodePort (not .listsPlain) }}
- service.nodePort: with TLS, the Service has no plain port; set tls.nodePort instead, or set tls.allowPlain=true
{{- end }}
{{- if and .enabled (eq (int .port) (int $.Values.service.port)) }}
- tls.port: {{ int .port }} is service.port as well; set one of them to another port
{{- end }}
{{- if and .enabled (or $.Values.p2p.service.enabled $.Values.p2p.existingSecret) (eq (int .port) (int $.Values.p2p.service.port)) }}
- tls.port: {{ int .port }} is p2p.service.port as well; set one of them to another port
{{- end }}
{{- if and .enabled (has (int .containerPort) (list 4001 7400 7402 8080 9090 9091)) }}
- tls.containerPort: the pods use {{ int .containerPort }} already; set it to another port, such as 8443
{{- end }}
{{- range .domains }}
{{- if contains "*" . }}
- tls.domains: ACME gives no certificate for {{ . }} without a DNS challenge; list each name, or set tls.existingSecret
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
