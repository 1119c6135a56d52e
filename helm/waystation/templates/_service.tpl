{{/* The common part of Services for the outside. Takes root, and a `service` block of the values. */}}
{{- define "waystation.exposed" -}}
{{- $policy := .service.externalTrafficPolicy | default (ternary "Local" "" (eq .service.type "LoadBalancer")) -}}
type: {{ .service.type }}
{{- if and $policy (ne .service.type "ClusterIP") }}
externalTrafficPolicy: {{ $policy }}
{{- end }}
{{- if eq .service.type "LoadBalancer" }}
{{- with .service.loadBalancerClass }}
loadBalancerClass: {{ quote . }}
{{- end }}
{{- with .service.loadBalancerSourceRanges }}
loadBalancerSourceRanges: {{ toJson . }}
{{- end }}
{{- end }}
{{- with .root.Values.service.ipFamilyPolicy }}
ipFamilyPolicy: {{ . }}
{{- end }}
{{- end -}}

{{/* The port of a Service for clients without TLS. */}}
{{- define "waystation.plainPort" -}}
- name: http
  port: {{ int .Values.service.port }}
  targetPort: http
  {{- with .Values.service.appProtocol }}
  appProtocol: {{ . }}
  {{- end }}
{{- end -}}
