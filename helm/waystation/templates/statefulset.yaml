{{- include "waystation.check" . -}}
{{- include "waystation.eachGroup" (dict "root" . "template" "waystation.mergedStatefulSet") }}

{{- define "waystation.mergedStatefulSet" }}
{{- $merge := .Values.merge | default dict }}
---
{{- if or $merge.pod $merge.statefulSet }}
{{- $object := include "waystation.statefulSet" . | fromYaml }}
{{- include "waystation.merge" (list $object ($merge.statefulSet | default dict)) }}
{{- include "waystation.merge" (list $object.spec.template ($merge.pod | default dict)) }}
{{ toYaml $object }}
{{- else }}
{{- include "waystation.statefulSet" . }}
{{- end }}
{{- end }}

{{- define "waystation.statefulSet" }}
{{- $live := include "waystation.liveStatefulSet" . | fromJson }}
{{- $labels := include "waystation.groupLabels" . | fromYaml }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "waystation.metadata" (dict "root" . "name" (include "waystation.groupName" .) "labels" $labels) | nindent 2 }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ int .Values.replicaCount }}
  {{- else if $live }}
  # The autoscaler's number: left out, Helm would go back to one node when autoscaling is switched on.
  replicas: {{ int $live.spec.replicas }}
  {{- else }}
  {{- /* To enlarge volumes, operators delete the StatefulSet around its pods. Then only the autoscaler knows how many there are. */}}
  {{- with lookup "autoscaling/v2" "HorizontalPodAutoscaler" .Release.Namespace (include "waystation.groupName" .) }}
  {{- with dig "status" "desiredReplicas" 0 . | int }}
  replicas: {{ . }}
  {{- end }}
  {{- end }}
  {{- end }}
  serviceName: {{ include "waystation.headless" . }}
  # Nodes do not wait for one another, so a cluster that was down as a whole comes back.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  {{- if include "waystation.movingOut" . }}
  # The first pod keeps its specification, and with it the database, also if it is deleted.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 1}}
  {{- end }}
  selector:
    matchLabels:
      {{- include "waystation.groupLabels" . | nindent 6 }}
    {{- if and (not .Database) (include "waystation.hasNarrowSelector" .) }}
    matchExpressions:
      - {key: {{ include "waystation.databaseLabel" . }}, operator: DoesNotExist}
    {{- end }}
  template:
    metadata:
      labels:
        {{- merge (deepCopy $labels) .Values.podLabels .Values.commonLabels | include "waystation.texts" | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- include "waystation.texts" . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "waystation.pod" . | nindent 6 }}
  {{- if .Values.persistence.enabled }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ .Values.persistence.whenDeleted }}
    whenScaled: {{ .Values.persistence.whenScaled }}
  # Nothing that changes with the chart's version may stand here: an upgrade would be refused.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: {{ toJson .Values.persistence.accessModes }}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ trimPrefix "-" . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
  {{- end }}
{{- end }}
