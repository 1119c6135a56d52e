{{/* Merges an operator's fragments into what the chart renders, much like a strategic merge patch of Kubernetes. */}}

{{/*
Takes a list of two maps, and merges the second into the first. A field is removed by null or by `$patch: delete`, since
Helm 4.2 drops a null from the values of a parent chart.
*/}}
{{- define "waystation.merge" -}}
{{- $into := first . -}}
{{- $patch := last . -}}
{{- if eq (get $patch "$patch") "replace" }}{{ range keys $into }}{{ $_ := unset $into . }}{{ end }}{{ end -}}
{{- range $field, $new := omit $patch "$patch" -}}
  {{- if or (kindIs "invalid" $new) (and (kindIs "map" $new) (eq (get $new "$patch") "delete")) -}}
    {{- $_ := unset $into $field -}}
  {{- else if kindIs "map" $new -}}
    {{- if not (kindIs "map" (get $into $field)) }}{{ $_ := set $into $field dict }}{{ end -}}
    {{- include "waystation.merge" (list (get $into $field) $new) -}}
    {{- if has $field (list "labels" "annotations" "nodeSelector") -}}
      {{- $_ := get $into $field | include "waystation.texts" | fromYaml | set $into $field -}}
    {{- end -}}
  {{- else if and (kindIs "slice" $new) (include "waystation.mergeKey" (first $new)) -}}
    {{- range $new }}{{ include "waystation.mergeItem" (dict "into" $into "field" $field "item" .) }}{{ end -}}
  {{- else if or $new (not (kindIs "slice" $new)) -}}
    {{- $_ := set $into $field $new -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* What identifies an item of a list. Empty for the items of a list that is replaced as a whole. */}}
{{- define "waystation.mergeKey" -}}
{{- if kindIs "map" . }}{{ or .mountPath .name (dig "metadata" "name" "" .) .containerPort "" }}{{ end -}}
{{- end -}}

{{/* Merges `item` into the item with the same key in the list `field` of `into`, or appends it. */}}
{{- define "waystation.mergeItem" -}}
{{- $items := get .into .field | default list -}}
{{- $old := dict -}}
{{- range $items }}{{ if eq (include "waystation.mergeKey" .) (include "waystation.mergeKey" $.item) }}{{ $old = . }}{{ end }}{{ end -}}
{{- if not $old }}{{ $items = append $items $old }}{{ end -}}
{{- /* A variable has either a value or a reference. */ -}}
{{- if eq .field "env" }}{{ $_ := unset (unset $old "value") "valueFrom" }}{{ end -}}
{{- include "waystation.merge" (list $old .item) -}}
{{- if eq (get .item "$patch") "delete" }}{{ $items = without $items $old }}{{ end -}}
{{- $_ := set .into .field $items -}}
{{- end -}}

{{/* These fields decide which volumes are mounted and deleted, so only values that the chart checks may set them. */}}
{{- define "waystation.check.merge" -}}
{{- $fragment := (.Values.merge | default dict).statefulSet | default dict -}}
{{- $owned := dict "replicas" "replicaCount" "ordinals" "replicaCount" "persistentVolumeClaimRetentionPolicy" "persistence" "template" "merge.pod" -}}
{{- range $field, $value := $owned }}
{{- if hasKey ($fragment.spec | default dict) $field }}
- merge.statefulSet.spec.{{ $field }}: set {{ $value }} instead
{{- end }}
{{- end }}
{{- range ($fragment.spec | default dict).volumeClaimTemplates }}
{{- if not (include "waystation.mergeKey" .) }}
- merge.statefulSet.spec.volumeClaimTemplates: each needs a metadata.name; the chart's own is called data
{{- end }}
{{- end }}
{{- end -}}
