{{- $account := .Values.serviceAccount }}
{{- $name := include "waystation.serviceAccount" . }}
{{- if $account.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "waystation.metadata" (dict "root" . "name" $name "annotations" $account.annotations) | nindent 2 }}
{{- end }}
{{- /* With PostgreSQL, the role is for the pods that have not moved in yet. */}}
{{- if int .Values.evacuationTimeoutSeconds }}
{{- $rule := dict "apiGroups" (list "apps") "resources" (list "statefulsets/scale") "verbs" (list "get") }}
{{- $_ := set $rule "resourceNames" (list (include "waystation.fullname" .)) }}
{{- include "waystation.grant" (dict "root" . "suffix" "-scale" "account" $name "rule" $rule) }}
{{- end }}

{{- /* A Role with one rule, and its binding. Takes root, suffix, account, rule and perhaps annotations. */}}
{{- define "waystation.grant" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "waystation.metadata" . | nindent 2 }}
rules: [{{ toJson .rule }}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "waystation.metadata" . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "waystation.fullname" .root }}{{ .suffix }}}
subjects: [{kind: ServiceAccount, name: {{ quote .account }}, namespace: {{ quote .root.Release.Namespace }}}]
{{- end }}
