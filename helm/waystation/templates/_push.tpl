{{/* Web Push for mailboxes. */}}

{{- define "waystation.check.webPush" -}}
{{- with .Values.webPush }}
{{- if and (or .contact .existingSecret) (not (regexMatch "^(mailto:|https://)." (toString .contact))) }}
- webPush.contact: push services need a mailto: or https: URL; write it like mailto:you@relay.example
{{- end }}
{{- if and .contact (not $.Values.mailbox.enabled) }}
- webPush.contact: only mailboxes wake devices; remove it, or set mailbox.enabled=true
{{- end }}
{{- end }}
{{- end -}}
