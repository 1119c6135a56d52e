{{/*
The Secrets that the container needs, by the value that names each. The chart makes those that are `generated`. Their
keys are files below /etc/waystation, in `folder` if there is one.
*/}}
{{- define "waystation.secrets" -}}
clusterSecret.existingSecret:
  name: {{ .Values.clusterSecret.existingSecret | default (printf "%s-cluster" (include "waystation.fullname" .)) | quote }}
  generated: {{ empty .Values.clusterSecret.existingSecret }}
  keys: {{ list "cluster-secret" (ternary "cluster-secondary-secret" "" .Values.clusterSecret.secondary) | compact | toJson }}
{{- if include "waystation.usesPostgres" . }}
{{- $postgres := include "waystation.postgres" . | fromYaml }}
{{- $values := include "waystation.groupValues" . }}
{{ $values }}.existingSecret:
  name: {{ quote $postgres.existingSecret }}
  keys: [{{ quote $postgres.key }}]
  folder: postgres/
{{- with $postgres.caSecret }}
{{ $values }}.tls.caSecret:
  name: {{ quote . }}
  keys: [ca.crt]
  folder: postgres-tls/
{{- end }}
{{- with $postgres.clientSecret }}
{{ $values }}.tls.clientSecret:
  name: {{ quote . }}
  keys: [tls.crt, tls.key]
  folder: postgres-tls/
{{- end }}
{{- end }}
{{- with (include "waystation.tls" . | fromYaml).existingSecret }}
tls.existingSecret:
  name: {{ quote . }}
  keys: [tls.crt, tls.key]
  folder: tls/
{{- end }}
{{- with include "waystation.auth" . | fromYaml }}
{{- if and .enabled .hasSecret }}
auth.existingSecret:
  name: {{ .existingSecret | default (printf "%s-auth" (include "waystation.fullname" $)) | quote }}
  generated: {{ empty .existingSecret }}
  keys: {{ list "auth-secret" (ternary "auth-secondary-secret" "" .secondary) | compact | toJson }}
{{- end }}
{{- end }}
{{- with .Values.webPush.existingSecret }}
webPush.existingSecret:
  name: {{ quote . }}
  keys: [web-push-key]
{{- end }}
{{- with .Values.federation }}
{{- if and .enabled .existingSecret }}
federation.existingSecret:
  name: {{ quote .existingSecret }}
  keys: {{ list "federation-secret" (ternary "federation-secondary-secret" "" .secondary) | compact | toJson }}
{{- end }}
{{- if and .enabled .tls.existingSecret }}
federation.tls.existingSecret:
  name: {{ quote .tls.existingSecret }}
  keys: [tls.crt, tls.key, ca.crt]
  folder: federation-tls/
{{- end }}
{{- end }}
{{- with .Values.admin }}
{{- if and .enabled (or .existingSecret (not .tls.existingSecret)) }}
admin.existingSecret:
  name: {{ .existingSecret | default (printf "%s-admin" (include "waystation.fullname" $)) | quote }}
  generated: {{ empty .existingSecret }}
  keys: {{ list "admin-token" (ternary "admin-secondary-token" "" .secondary) | compact | toJson }}
{{- end }}
{{- if and .enabled .tls.existingSecret }}
admin.tls.existingSecret:
  name: {{ quote .tls.existingSecret }}
  keys: [tls.crt, tls.key, ca.crt]
  folder: admin-tls/
{{- end }}
{{- end }}
{{- with .Values.admin.rolesSecret }}
admin.rolesSecret:
  name: {{ quote . }}
  keys: [admin-roles]
{{- end }}
{{- with .Values.p2p.existingSecret }}
p2p.existingSecret:
  name: {{ quote . }}
  keys: [p2p-key]
{{- end }}
{{- with .Values.turn.existingSecret }}
turn.existingSecret:
  name: {{ quote . }}
  keys: [turn-secret]
{{- end }}
{{- with .Values.turn.tls.existingSecret }}
turn.tls.existingSecret:
  name: {{ quote . }}
  keys: [tls.crt, tls.key]
  folder: turn-tls/
{{- end }}
{{- with .Values.metrics.existingSecret }}
metrics.existingSecret:
  name: {{ quote . }}
  keys: [metrics-token]
{{- end }}
{{- end -}}
