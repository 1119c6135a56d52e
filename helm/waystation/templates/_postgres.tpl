{{/* Nodes that keep their blobs in PostgreSQL, and the way in and out. */}}

{{/* The values of `postgres`. An entry of `postgres.databases` takes their place, and gets no defaults from Helm. */}}
{{- define "waystation.postgres" -}}
{{- $values := .Values.postgres -}}
existingSecret: {{ $values.existingSecret | default "" | quote }}
key: {{ $values.key | default "uri" | quote }}
caSecret: {{ dig "tls" "caSecret" "" $values | quote }}
clientSecret: {{ dig "tls" "clientSecret" "" $values | quote }}
movingOut: {{ $values.movingOut | default false }}
{{- end -}}

{{/* Not empty if new pods use the database. */}}
{{- define "waystation.usesPostgres" -}}
{{- with include "waystation.postgres" . | fromYaml }}{{ if and .existingSecret (not .movingOut) }}true{{ end }}{{ end -}}
{{- end -}}

{{/* Not empty if the first pod is to stay on the database while the others leave it. */}}
{{- define "waystation.movingOut" -}}
{{- if (include "waystation.postgres" . | fromYaml).movingOut }}true{{ end -}}
{{- end -}}

{{/* Not empty if a pod with this specification uses the database. */}}
{{- define "waystation.podUsesPostgres" -}}
{{- range .containers }}{{ range .env }}{{ if eq .name "RELAY_POSTGRES_URL_FILE" }}true{{ end }}{{ end }}{{ end -}}
{{- end -}}

{{/* The URL is often another program's and has no parameters for TLS, so they come by libpq's variables. */}}
{{- define "waystation.postgresSettings" -}}
{{- if include "waystation.usesPostgres" . }}
{{- $postgres := include "waystation.postgres" . | fromYaml }}
RELAY_STORAGE_BACKEND: postgres
RELAY_POSTGRES_URL_FILE: /etc/waystation/postgres/{{ $postgres.key }}
{{- if $postgres.caSecret }}
PGSSLMODE: verify-full
PGSSLROOTCERT: /etc/waystation/postgres-tls/ca.crt
{{- end }}
{{- if $postgres.clientSecret }}
PGSSLCERT: /etc/waystation/postgres-tls/tls.crt
PGSSLKEY: /etc/waystation/postgres-tls/tls.key
{{- end }}
{{- end }}
{{- end -}}

{{- define "waystation.check.postgres" -}}
{{- $settings := .Values.settings | default dict -}}
{{- $postgres := include "waystation.postgres" . | fromYaml -}}
{{- $isUsed := include "waystation.usesPostgres" . -}}
{{- $hasQuota := or $settings.RELAY_MAX_STORAGE_BYTES (.Values.limits | default dict).RELAY_MAX_STORAGE_BYTES -}}
{{- range .Values.extraEnv }}{{ if eq .name "RELAY_MAX_STORAGE_BYTES" }}{{ $hasQuota = true }}{{ end }}{{ end -}}
{{- if and $isUsed (not $hasQuota) }}
- settings.RELAY_MAX_STORAGE_BYTES: only this limits the blobs of all nodes in a database; set it to a third of the database's disk, such as 10GiB
{{- end }}
{{- if eq (include "waystation.text" $settings.RELAY_STORAGE_BACKEND) "postgres" }}
- settings.RELAY_STORAGE_BACKEND: remove it; postgres.existingSecret chooses PostgreSQL
{{- else if and $isUsed $settings.RELAY_STORAGE_BACKEND }}
- settings.RELAY_STORAGE_BACKEND: remove it, or postgres.existingSecret
{{- end }}
{{- $nodes := ternary .Values.autoscaling.minReplicas .Values.replicaCount .Values.autoscaling.enabled | int }}
{{- if and $postgres.movingOut (lt $nodes 2) }}
- postgres.movingOut: the first node hands the blobs to the others; run 2 nodes or more
{{- end }}
{{- if and .Values.autoscaling.enabled .Values.autoscaling.scaleDown (not $isUsed) }}
- autoscaling.scaleDown: without PostgreSQL, blobs that the other nodes have no room for would stay on a claim; set it to false
{{- end }}
{{- end -}}

{{/* Nodes move their blobs in when they start, so until then they must stay, and their claims with them. */}}
{{- define "waystation.check.liveMovingIn" -}}
{{- $live := include "waystation.liveStatefulSet" . | fromJson -}}
{{- if and $live (include "waystation.usesPostgres" .) (not (include "waystation.podUsesPostgres" $live.spec.template.spec)) }}
{{- if ne (first $live.spec.template.spec.containers).image (include "waystation.image" .) }}
- postgres.existingSecret: all nodes must run one version before the first moves in; upgrade without it first
{{- end }}
{{- if and .Values.autoscaling.enabled .Values.autoscaling.scaleDown }}
- autoscaling.scaleDown: a node could be removed before it has moved its blobs in; set it in the next upgrade
{{- end }}
{{- if eq .Values.persistence.whenScaled "Delete" }}
- persistence.whenScaled: the volumes still have blobs; set it when all nodes have moved in
{{- end }}
{{- if and (not .Values.autoscaling.enabled) (not (int .Values.replicaCount)) }}
- replicaCount: nodes must run to move their blobs in; set it to 0 in the next upgrade
{{- end }}
{{- end }}
{{- end -}}

{{/* Nodes that only stopped using the database would leave blobs there, and strangers could claim their clients' names. */}}
{{- define "waystation.check.liveMovingOut" -}}
{{- $live := include "waystation.liveStatefulSet" . | fromJson -}}
{{- if and $live (not (include "waystation.postgres" . | fromYaml).existingSecret) }}
{{- $name := printf "%s-0" (include "waystation.fullname" .) }}
{{- $first := lookup "v1" "Pod" .Release.Namespace $name }}
{{- if include "waystation.podUsesPostgres" $live.spec.template.spec }}
- postgres.existingSecret: blobs and key bindings would stay in the database; keep it, and see "Move out of PostgreSQL" in docs/chart-recipes.md
{{- else if and $first (include "waystation.podUsesPostgres" $first.spec) (include "waystation.podIsReady" $first) }}
- postgres.existingSecret: {{ $name }} still serves from the database; keep it, or hand the blobs over first:
  kubectl exec --namespace {{ .Release.Namespace }} {{ $name }} -- waystation admin drain --evacuate --stay --watch
{{- end }}
{{- end }}
{{- end -}}
