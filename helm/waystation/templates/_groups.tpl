{{/*
Groups of nodes. Each is a StatefulSet, so a pod keeps its database however the numbers of nodes and databases change.
The first group has the release's own name and values, and each entry of `postgres.databases` adds another.
*/}}

{{- define "waystation.databases" -}}
{{- .Values.postgres.databases | default dict | toJson -}}
{{- end -}}

{{/* Not empty unless all nodes belong to entries of `postgres.databases`. */}}
{{- define "waystation.hasFirstGroup" -}}
{{- if or (include "waystation.postgres" . | fromYaml).existingSecret (not (include "waystation.databases" . | fromJson)) }}true{{ end -}}
{{- end -}}

{{/*
Renders a template for each group. Takes root and the template's name. For an entry of `postgres.databases`, the template
gets the entry's name in `.Database`, and values in which the entry has replaced `postgres`, `replicaCount` and `settings`.
*/}}
{{- define "waystation.eachGroup" -}}
{{- $root := .root -}}
{{- if include "waystation.hasFirstGroup" $root }}{{ include .template $root }}{{ end -}}
{{- range $name, $entry := include "waystation.databases" $root | fromJson -}}
{{- $values := omit $root.Values "postgres" "settings" -}}
{{- $_ := set $values "postgres" (pick $entry "existingSecret" "key" "tls") -}}
{{- $_ := set $values "replicaCount" (dig "replicaCount" $root.Values.replicaCount $entry) -}}
{{- $settings := deepCopy ($root.Values.settings | default dict) -}}
{{- range $setting, $value := $entry.settings }}{{ $_ := set $settings $setting $value }}{{ end -}}
{{- $_ := set $values "settings" $settings -}}
{{- $group := dict "Database" $name "Values" $values "Release" $root.Release "Chart" $root.Chart "Capabilities" $root.Capabilities -}}
{{- include $.template $group -}}
{{- end -}}
{{- end -}}

{{/* The name of the group's StatefulSet. */}}
{{- define "waystation.groupName" -}}
{{- include "waystation.fullname" . }}{{ with .Database }}-{{ . }}{{ end -}}
{{- end -}}

{{/* Where the values of the group's database are. */}}
{{- define "waystation.groupValues" -}}
postgres{{ with .Database }}.databases.{{ . }}{{ end -}}
{{- end -}}

{{- define "waystation.databaseLabel" -}}
waystation/database
{{- end -}}

{{/* The labels by which the group's pods are found. Those of the first group match the pods of all groups. */}}
{{- define "waystation.groupLabels" -}}
{{- include "waystation.selectorLabels" . }}
{{- with .Database }}
{{ include "waystation.databaseLabel" $ }}: {{ quote . }}
{{- end }}
{{- end -}}

{{/*
Not empty if the first group's selector has to leave out the other groups. A StatefulSet tells its pods by their names,
but its autoscaler counts all that match. A selector cannot be changed, so it is only narrowed for that, and stays so.
*/}}
{{- define "waystation.hasNarrowSelector" -}}
{{- $isNeeded := and .Values.autoscaling.enabled (include "waystation.databases" . | fromJson) -}}
{{- if or $isNeeded (include "waystation.liveStatefulSet" . | fromJson | dig "spec" "selector" "matchExpressions" list) }}true{{ end -}}
{{- end -}}

{{- define "waystation.describeGroup" }}
- name: {{ include "waystation.groupName" . }}
  values: {{ include "waystation.groupValues" . }}
  fewest: {{ include "waystation.fewestNodes" . }}
  most: {{ include "waystation.pods" . | fromJsonArray | len }}
  {{- with include "waystation.postgres" . | fromYaml }}
  store: {{ list .existingSecret .key (get ($.Values.settings | default dict) "RELAY_POSTGRES_SCHEMA") | toJson | quote }}
  {{- end }}
{{- end -}}

{{/* All groups, as a YAML list. Groups with the same `store` would use the same tables. */}}
{{- define "waystation.groups" -}}
{{- include "waystation.eachGroup" (dict "root" . "template" "waystation.describeGroup") -}}
{{- end -}}

{{- define "waystation.check.databases" -}}
{{- $databases := include "waystation.databases" . | fromJson -}}
{{- $postgres := include "waystation.postgres" . | fromYaml -}}
{{- if and (or $postgres.caSecret $postgres.clientSecret $postgres.movingOut) (not $postgres.existingSecret) }}
- postgres.existingSecret: there is no database for postgres.tls and postgres.movingOut; set it, or remove them
{{- end }}
{{- if $databases }}
{{- if $postgres.movingOut }}
- postgres.movingOut: only the nodes of postgres.existingSecret can move out; retire those of postgres.databases first
{{- end }}
{{- if .Values.p2p.service.firstNodePort }}
- p2p.service.firstNodePort: the nodes of each database count from 0, and would get the same ports; remove it, and use p2p.existingSecret or load balancers
{{- end }}
{{- range .Values.extraEnv }}
{{- if has .name (list "RELAY_POSTGRES_URL" "RELAY_POSTGRES_URL_FILE") }}
- extraEnv: {{ .name }} would give the nodes of all databases the same one; remove it
{{- end }}
{{- end }}
{{- range $name, $entry := $databases }}
{{- range $setting, $_ := $entry.settings }}
{{- if hasKey ($.Values.limits | default dict) $setting }}
- postgres.databases.{{ $name }}.settings.{{ $setting }}: limits.{{ $setting }} would override it; remove one of them
{{- end }}
{{- end }}
{{- end }}
{{- $groups := include "waystation.groups" . | fromYamlArray }}
{{- $stores := dict }}
{{- $running := 0 }}
{{- range $groups }}{{ $running = add $running .fewest }}{{ end }}
{{- range $group := $groups }}
{{- if gt (len .name) 52 }}
- {{ .values }}: {{ .name }} is too long for the labels of its pods; shorten it or fullnameOverride, so that it has 52 characters at most
{{- end }}
{{- with get $stores .store }}
- {{ $group.values }}.existingSecret: {{ . }}.existingSecret is the same database; give each its own Secret
{{- end }}
{{- $_ := set $stores .store .values }}
{{- if and $running (not .fewest) (not $.Values.leaveBlobsBehind) }}
- {{ ternary "" (print .values ".") (eq .values "postgres") }}replicaCount: no node would serve the blobs in the database of {{ .values }}.existingSecret; run a node, or see "Retire a database" in docs/chart-recipes.md
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "waystation.check.liveSelector" -}}
{{- $live := include "waystation.liveStatefulSet" . | fromJson -}}
{{- if and $live (not .Database) (include "waystation.hasNarrowSelector" .) (not $live.spec.selector.matchExpressions) }}
- autoscaling.enabled: with several databases, {{ $live.metadata.name }} needs another selector; delete it first, which leaves its pods running:
  kubectl delete statefulset --namespace {{ .Release.Namespace }} {{ $live.metadata.name }} --cascade=orphan
{{- end }}
{{- end -}}

{{/* Only the nodes of a database can read it, so they must hand its blobs over before they go. */}}
{{- define "waystation.check.liveRetiredGroups" -}}
{{- $wanted := list }}
{{- range include "waystation.groups" . | fromYamlArray }}{{ $wanted = append $wanted .name }}{{ end }}
{{- range $live := include "waystation.liveGroups" . | fromJsonArray }}
{{- $isNamedAsNow := eq .fullname (include "waystation.fullname" $) }}
{{- if and $isNamedAsNow (not (has .name $wanted)) (not $.Values.leaveBlobsBehind) }}
{{- $value := ternary "postgres.existingSecret" (print "postgres.databases." .database) (empty .database) }}
{{- $serving := list }}
{{- range until (int .replicas) }}
{{- $name := printf "%s-%d" $live.name . }}
{{- if include "waystation.podIsReady" (lookup "v1" "Pod" $.Release.Namespace $name) }}{{ $serving = append $serving $name }}{{ end }}
{{- end }}
{{- if or $serving (not .replicas) }}
- {{ $value }}: the blobs of {{ .name }} would be left behind, because {{ if $serving }}these nodes still serve: {{ join ", " $serving }}{{ else }}its nodes are stopped{{ end }}; keep it in your values, and see "Retire a database" in docs/chart-recipes.md
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
