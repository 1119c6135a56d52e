{{/* Values as text. */}}

{{/* A setting as the relay reads it. Helm has numbers of values files as floats, and would print 1e+09. */}}
{{- define "waystation.text" -}}
{{- if kindIs "slice" . -}}
{{- $items := list -}}
{{- range . }}{{ $items = append $items (include "waystation.text" .) }}{{ end -}}
{{- join "," $items -}}
{{- else if and (kindIs "float64" .) (eq (floor .) .) -}}
{{- printf "%.0f" . -}}
{{- else if not (kindIs "invalid" .) -}}
{{- toString . | trim -}}
{{- end -}}
{{- end -}}

{{/* Labels and annotations, whose values Kubernetes takes as text only. */}}
{{- define "waystation.texts" -}}
{{- $texts := dict -}}
{{- range $key, $value := . }}{{ $_ := set $texts $key (include "waystation.text" $value) }}{{ end -}}
{{- toYaml $texts -}}
{{- end -}}

{{/* The bytes of a setting such as 1.5GB or 512MiB. */}}
{{- define "waystation.settingBytes" -}}
{{- $units := dict "k" 1e3 "m" 1e6 "g" 1e9 "t" 1e12 "ki" 1024 "mi" 1048576 "gi" 1073741824 "ti" 1099511627776 -}}
{{- $text := include "waystation.text" . | lower | replace "_" "" -}}
{{- $unit := regexFind "[a-z]*$" $text -}}
{{- $number := trimSuffix $unit $text | trim | float64 -}}
{{- mulf $number (get $units (trimSuffix "b" $unit) | default 1) | floor | printf "%.0f" -}}
{{- end -}}

{{/* The bytes of a quantity such as 10Gi. */}}
{{- define "waystation.bytes" -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 -}}
{{- $text := include "waystation.text" . -}}
{{- $number := regexFind "^[0-9.]+" $text -}}
{{- mulf (float64 $number) (get $units (trimPrefix $number $text)) | floor | printf "%.0f" -}}
{{- end -}}
