# Asks by the way that clients take, and asks each node for its problems. It repeats for a minute, because a cluster may have
# just been installed. Helm does not uninstall the pods of tests, so only one that has failed stays.
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $_ := set $hook "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- $name := include "waystation.fullname" . }}
{{- $labels := include "waystation.testLabels" . | fromYaml }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "waystation.metadata" (dict "root" . "suffix" "-test" "labels" $labels "annotations" $hook) | nindent 2 }}
spec:
  # It has no deadline, which would hide from `kubectl get pods` that the image cannot be pulled.
  restartPolicy: Never
  enableServiceLinks: false
  automountServiceAccountToken: false
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.podSecurityContext }}
  securityContext: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.tolerations }}
  tolerations: {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: ready
      image: {{ include "waystation.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command:
        - waystation
        - health
        - --ready
        - --wait=60
        - http://{{ $name }}:{{ int .Values.service.port }}
        {{- range $group := include "waystation.groups" . | fromYamlArray }}
        {{- range until (int .fewest) }}
        - http://{{ $group.name }}-{{ . }}.{{ include "waystation.headless" $ }}:9090/problems
        {{- end }}
        {{- end }}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {memory: 64Mi}
      {{- with .Values.securityContext }}
      securityContext: {{- toYaml . | nindent 8 }}
      {{- end }}
