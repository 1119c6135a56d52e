{{/* The specification of a pod. */}}

{{- define "waystation.image" -}}
{{- with .Values.image -}}
{{- $repository := .repository -}}
{{- with ($.Values.global | default dict).imageRegistry -}}
{{- $registry := print (trimSuffix "/" .) "/" -}}
{{- /* As in Docker, the first part of a name is a registry if it looks like a host. */ -}}
{{- if not (hasPrefix $registry $repository) }}{{ $repository = print $registry (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "") }}{{ end -}}
{{- end -}}
{{- $repository -}}
{{- if .digest }}@{{ .digest }}{{ else }}:{{ include "waystation.text" (.tag | default $.Chart.AppVersion) }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* A probe on the port for metrics, which clients cannot fill. Takes path and times. */}}
{{- define "waystation.probe" -}}
httpGet: {path: {{ .path }}, port: metrics}
{{- range $name, $value := .times }}
{{ $name }}: {{ int $value }}
{{- end }}
{{- end -}}

{{/* The fields that all pods of the chart have. */}}
{{- define "waystation.anyPod" -}}
enableServiceLinks: false
automountServiceAccountToken: {{ .Values.serviceAccount.automount | default false }}
serviceAccountName: {{ include "waystation.serviceAccount" . | quote }}
{{- $pullSecrets := list }}
{{- range concat (.Values.imagePullSecrets | default list) ((.Values.global | default dict).imagePullSecrets | default list) }}
{{- $pullSecrets = append $pullSecrets (kindIs "string" . | ternary (dict "name" .) .) }}
{{- end }}
{{- with uniq $pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.podSecurityContext }}
{{- /* OpenShift assigns the user and the group itself, and refuses the chart's. */}}
{{- $isAssigned := and ($.Capabilities.APIVersions.Has "security.openshift.io/v1") (eq (int .fsGroup) 65532) (not .runAsUser) }}
{{- $context := dict }}
{{- include "waystation.merge" (list $context (ternary (omit . "fsGroup") . $isAssigned)) }}
securityContext: {{- toYaml $context | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- include "waystation.texts" . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/*
The metadata and spec of a pod that runs one command. Takes root, the container's name, the suffix of its label and the
command. It has to pass the same policies as the nodes, but their sidecars would keep it from ending.
*/}}
{{- define "waystation.commandPod" -}}
{{- $values := .root.Values -}}
{{- $container := dict "name" .name "command" .command "image" (include "waystation.image" .root) "imagePullPolicy" $values.image.pullPolicy -}}
{{- $_ := set $container "resources" (fromYaml "{requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 64Mi}}") -}}
{{- with $values.securityContext }}{{ $_ := set $container "securityContext" . }}{{ end -}}
{{- $pod := dict "spec" (include "waystation.anyPod" .root | fromYaml) -}}
{{- $fragment := ($values.merge | default dict).pod | default dict -}}
{{- $spec := omit ($fragment.spec | default dict) "containers" "initContainers" "volumes" "affinity" "readinessGates" -}}
{{- range list
  (dict "metadata" (dict "labels" (merge dict $values.podLabels $values.commonLabels) "annotations" $values.podAnnotations))
  (dict "metadata" ($fragment.metadata | default dict) "spec" $spec)
  (dict "metadata" (dict "labels" (include "waystation.commandLabels" . | fromYaml)) "spec" (dict "restartPolicy" "Never" "containers" (list $container)))
-}}
{{- include "waystation.merge" (list $pod .) -}}
{{- end -}}
{{- toYaml $pod -}}
{{- end -}}

{{- define "waystation.pod" -}}
{{ include "waystation.anyPod" . }}
{{- if .Values.restoring }}
terminationGracePeriodSeconds: 1
{{- else }}
# Time that the container may need to stop: until clients have left it, to evacuate, to drain, and to close its store.
terminationGracePeriodSeconds: {{ add (int .Values.preStopSleepSeconds) (include "waystation.evacuates" . | int) (int .Values.drainTimeoutSeconds) 20 }}
{{- end }}
{{- if .Values.hostNetwork }}
hostNetwork: true
dnsPolicy: ClusterFirstWithHostNet
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.affinity }}
affinity: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.topologySpreadConstraints }}
{{- $selector := dict "matchLabels" (include "waystation.groupLabels" $ | fromYaml) }}
topologySpreadConstraints:
  {{- range . }}
  - {{ merge (deepCopy .) (dict "labelSelector" $selector) | toJson }}
  {{- end }}
{{- end }}
containers:
  - name: waystation
    image: {{ include "waystation.image" . }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    {{- if .Values.restoring }}
    # The image has no `sleep`, so the container waits for a node that does not come.
    command: [waystation, health, --wait=31536000]
    {{- else }}
    command: [waystation, serve]
    {{- end }}
    env:
      {{- include "waystation.env" . | nindent 6 }}
    ports:
      - {name: http, containerPort: 8080}
      {{- $tls := include "waystation.tls" . | fromYaml }}
      {{- if $tls.enabled }}
      - {name: tls, containerPort: {{ int $tls.containerPort }}}
      {{- end }}
      - {name: metrics, containerPort: 9090}
      - {name: grpc, containerPort: 7400}
      - {name: gossip, containerPort: 7401, protocol: UDP}
      {{- if .Values.federation.enabled }}
      - {name: federation, containerPort: 7402}
      {{- end }}
      {{- if .Values.p2p.enabled }}
      # QUIC is on the same port. Helm 3 cannot add two entries of one number to a pod that exists.
      - {name: p2p, containerPort: 4001}
      {{- end }}
      {{- if .Values.turn.enabled }}
      # TCP is on the same port.
      - {name: turn, containerPort: {{ (include "waystation.turnPorts" . | fromYamlArray | first).port }}, protocol: UDP}
      {{- end }}
      {{- if .Values.admin.enabled }}
      - {name: admin, containerPort: 9091}
      {{- end }}
    {{- if not .Values.restoring }}
    startupProbe:
      {{- include "waystation.probe" (dict "path" "/health" "times" .Values.probes.startup) | nindent 6 }}
    readinessProbe:
      {{- include "waystation.probe" (dict "path" "/ready" "times" .Values.probes.readiness) | nindent 6 }}
    livenessProbe:
      {{- include "waystation.probe" (dict "path" "/health" "times" .Values.probes.liveness) | nindent 6 }}
    {{- with int .Values.preStopSleepSeconds }}
    lifecycle:
      preStop:
        sleep: {seconds: {{ . }}}
    {{- end }}
    {{- end }}
    {{- /* A node sizes its caches and threads when it starts. */}}
    resizePolicy:
      - {resourceName: memory, restartPolicy: RestartContainer}
    {{- with .Values.resources }}
    resources: {{- toYaml . | nindent 6 }}
    {{- end }}
    {{- with .Values.securityContext }}
    securityContext: {{- toYaml . | nindent 6 }}
    {{- end }}
    volumeMounts:
      - {name: data, mountPath: /data}
      - {name: secrets, mountPath: /etc/waystation, readOnly: true}
      {{- with .Values.extraVolumeMounts }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
volumes:
  {{- if not .Values.persistence.enabled }}
  - name: data
    # Compaction may need half as much again for a while, and a pod above the limit is evicted, with all blobs.
    emptyDir: {sizeLimit: {{ include "waystation.bytes" .Values.persistence.size | float64 | mulf 2 | printf "%.0f" | quote }}}
  {{- end }}
  - name: secrets
    projected:
      defaultMode: 0440
      sources:
        {{- range $secret := include "waystation.secrets" . | fromYaml }}
        {{- /* Running nodes reload these. If a deleted key were required, the kubelet would keep all files as they are. */}}
        {{- $revocable := list "auth-secondary-secret" "admin-secondary-token" }}
        - secret:
            name: {{ quote .name }}
            items:
              {{- range .keys }}
              {{- if not (has . $revocable) }}
              - {key: {{ . }}, path: {{ $secret.folder | default "" }}{{ . }}}
              {{- end }}
              {{- end }}
        {{- range .keys }}
        {{- if has . $revocable }}
        - secret:
            name: {{ quote $secret.name }}
            optional: true
            items: [{key: {{ . }}, path: {{ . }}}]
        {{- end }}
        {{- end }}
        {{- end }}
        {{- if (include "waystation.auth" . | fromYaml).keys }}
        - configMap:
            name: {{ include "waystation.fullname" . }}-jwks
        {{- end }}
        {{- if .Values.limits }}
        - configMap:
            name: {{ include "waystation.fullname" . }}-limits
        {{- end }}
        {{- if include "waystation.evacuates" . }}
        - serviceAccountToken: {path: kubernetes/token}
        - configMap:
            name: kube-root-ca.crt
            items: [{key: ca.crt, path: kubernetes/ca.crt}]
        - downwardAPI:
            items: [{path: kubernetes/namespace, fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}]
        {{- end }}
  {{- with .Values.extraVolumes }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}
