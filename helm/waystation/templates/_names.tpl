{{/* Names and labels. */}}

{{- define "waystation.name" -}}
{{- .Values.nameOverride | default .Chart.Name | trunc 63 | trimSuffix "-" -}}
{{- end -}}

{{/* 52 characters at most: Kubernetes adds 11 to it in a label of the pods, and labels end at 63. */}}
{{- define "waystation.fullname" -}}
{{- $name := .Values.nameOverride | default .Chart.Name -}}
{{- $release := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) -}}
{{- .Values.fullnameOverride | default $release | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The Service by which nodes find each other. */}}
{{- define "waystation.headless" -}}
{{- include "waystation.fullname" . }}-headless
{{- end -}}

{{/* The number of nodes that a group has at least. */}}
{{- define "waystation.fewestNodes" -}}
{{- ternary .Values.autoscaling.minReplicas .Values.replicaCount .Values.autoscaling.enabled | int -}}
{{- end -}}

{{/* The names of all pods that a group may have, as a JSON list. */}}
{{- define "waystation.pods" -}}
{{- $most := ternary .Values.autoscaling.maxReplicas .Values.replicaCount .Values.autoscaling.enabled | int -}}
{{- $pods := list -}}
{{- range $index := until $most -}}
{{- $pods = append $pods (printf "%s-%d" (include "waystation.groupName" $) $index) -}}
{{- end -}}
{{- toJson $pods -}}
{{- end -}}

{{/* Labels that never change: a StatefulSet refuses another selector. Without quotes, YAML takes some names for numbers. */}}
{{- define "waystation.selectorLabels" -}}
app.kubernetes.io/name: {{ include "waystation.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* Labels of a pod that runs one command, and must not be taken for a node. Takes root and a suffix. */}}
{{- define "waystation.commandLabels" -}}
app.kubernetes.io/name: {{ print (include "waystation.name" .root) .suffix | trunc -63 | quote }}
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
{{- end -}}

{{/* The service account of the nodes. Released values keep `default`, which may have pull secrets or permissions. */}}
{{- define "waystation.serviceAccount" -}}
{{- $account := .Values.serviceAccount -}}
{{- or $account.name (and $account.create (include "waystation.fullname" .)) "default" -}}
{{- end -}}

{{/*
Metadata of an object. Takes root, and if needed a suffix of the usual name or another name, component, namespace, labels
and annotations.
*/}}
{{- define "waystation.metadata" -}}
{{- $root := .root -}}
{{- $labels := include "waystation.selectorLabels" $root | fromYaml -}}
{{- $_ := set $labels "app.kubernetes.io/managed-by" $root.Release.Service -}}
{{- $_ := set $labels "app.kubernetes.io/version" ($root.Chart.AppVersion | replace "+" "_" | trunc 63) -}}
{{- $_ := set $labels "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" | trunc 63) -}}
{{- with .component }}{{ $_ := set $labels "app.kubernetes.io/component" . }}{{ end -}}
name: {{ .name | default (print (include "waystation.fullname" $root) (.suffix | default "")) }}
namespace: {{ .namespace | default $root.Release.Namespace | quote }}
labels:
  {{- merge (deepCopy (.labels | default dict)) $labels $root.Values.commonLabels | include "waystation.texts" | nindent 2 }}
{{- with .annotations }}
annotations:
  {{- include "waystation.texts" . | nindent 2 }}
{{- end }}
{{- end -}}
