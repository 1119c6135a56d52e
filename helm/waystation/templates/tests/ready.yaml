# Asks by the way that clients take, and asks each node for its problems. It repeats for a minute, because a cluster may have
# just been installed. Helm does not uninstall the pods of tests, so only one that has failed stays.
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $_ := set $hook "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- $command := list "waystation" "health" "--ready" "--wait=60" }}
{{- /* The TLS port is not asked, because its certificate is for a public name, and may not have been issued yet. */}}
{{- with include "waystation.tls" . | fromYaml }}
{{- if .servesPlain }}{{ $command = append $command (printf "http://%s:%d" .plainService (int $.Values.service.port)) }}{{ end }}
{{- end }}
{{- range $group := include "waystation.groups" . | fromYamlArray }}
{{- range until (int .fewest) }}
{{- $command = append $command (printf "http://%s-%d.%s:9090/problems" $group.name . (include "waystation.headless" $)) }}
{{- end }}
{{- end }}
{{- $pod := include "waystation.commandPod" (dict "root" . "name" "ready" "suffix" "-test" "command" $command) | fromYaml }}
{{- $annotations := merge $hook ($pod.metadata.annotations | default dict) }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "waystation.metadata" (dict "root" . "suffix" "-test" "labels" $pod.metadata.labels "annotations" $annotations) | nindent 2 }}
# It has no deadline, which would hide from `kubectl get pods` that the image cannot be pulled.
spec: {{- toYaml $pod.spec | nindent 2 }}
