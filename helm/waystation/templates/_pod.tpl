{{/* The specification of a pod. */}}

{{- define "waystation.image" -}}
{{- with .Values.image -}}
{{- .repository -}}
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

{{- define "waystation.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
# Time that the container may need to stop: until clients have left it, to drain, and to close its store.
terminationGracePeriodSeconds: {{ add (int .Values.preStopSleepSeconds) (int .Values.drainTimeoutSeconds) 20 }}
{{- if .Values.hostNetwork }}
hostNetwork: true
dnsPolicy: ClusterFirstWithHostNet
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.podSecurityContext }}
securityContext: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- include "waystation.texts" . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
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
    command: [waystation, serve]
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
        {{- range include "waystation.secrets" . | fromYaml }}
        - secret:
            name: {{ quote .name }}
            items:
              {{- $folder := .folder | default "" }}
              {{- range .keys }}
              - {key: {{ . }}, path: {{ $folder }}{{ . }}}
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
  {{- with .Values.extraVolumes }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}
