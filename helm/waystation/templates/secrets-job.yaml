{{- /*
Where Helm cannot see the cluster, as under Argo CD, a rendered Secret would replace the live one at each sync. This Job
generates the Secrets inside the cluster instead, and only adds the keys that are missing.
*/ -}}
{{- $names := list }}
{{- $command := list "waystation" "kubernetes-secrets" }}
{{- range $secret := include "waystation.secrets" . | fromYaml }}
{{- if .generated }}
{{- $names = append $names .name }}
{{- range .keys }}{{ $command = append $command (print $secret.name "/" .) }}{{ end }}
{{- end }}
{{- end }}
{{- if and $names (not (include "waystation.seesCluster" .)) }}
{{- $account := print (include "waystation.fullname" .) "-secrets" }}
{{- /* It has to run before Argo CD prunes a Secret that an earlier chart rendered. */}}
{{- $early := dict "argocd.argoproj.io/sync-wave" "-1" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "waystation.metadata" (dict "root" . "name" $account "annotations" $early) | nindent 2 }}
{{- $rule := dict "apiGroups" (list "") "resources" (list "secrets") "resourceNames" $names "verbs" (list "get" "create" "patch") }}
{{- include "waystation.grant" (dict "root" . "suffix" "-secrets" "account" $account "rule" $rule "annotations" $early) }}
{{- $pod := include "waystation.commandPod" (dict "root" . "name" "secrets" "suffix" "-secrets" "command" $command) | fromYaml }}
{{- $_ := set $pod.spec "serviceAccountName" $account }}
{{- $_ := set $pod.spec "automountServiceAccountToken" true }}
{{- /* A mesh's sidecar would keep the Job from ending. */}}
{{- $_ := set $pod.metadata.labels "sidecar.istio.io/inject" "false" }}
{{- include "waystation.merge" (list $pod.metadata (dict "annotations" (dict "linkerd.io/inject" "disabled"))) }}
{{- /* A Job's pod cannot be changed, so another pod needs another name. */}}
{{- $name := printf "%s-%s" (trunc 54 $account) (toJson $pod | sha256sum | trunc 8) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "waystation.metadata" (dict "root" . "name" $name "annotations" (merge (dict "argocd.argoproj.io/hook" "Sync") $early)) | nindent 2 }}
spec:
  # A pod that cannot start never fails its Job, and Argo CD would put off all later syncs for it.
  activeDeadlineSeconds: 300
  ttlSecondsAfterFinished: 300
  template: {{- toYaml $pod | nindent 4 }}
{{- end }}
