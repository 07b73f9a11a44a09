{{/* Labels of one component. Takes (list $ COMPONENT). */}}
{{- define "godwit.labels" -}}
app.kubernetes.io/name: godwit
app.kubernetes.io/instance: {{ (first .).Release.Name }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Changes with the values and with the chart. */}}
{{- define "godwit.checksum" -}}
{{ list .Values .Chart.Version | toJson | sha256sum | trunc 8 }}
{{- end }}

{{- define "godwit.domain" -}}
{{ .Values.advertiseDomain | default (printf "%s-hosts.%s.svc.%s" .Release.Name .Release.Namespace .Values.clusterDomain) }}
{{- end }}

{{/* The first three hosts, so that adding more restarts no pod. */}}
{{- define "godwit.seeds" -}}
{{- range $index := until (min 3 .Values.replicas | int) -}}
{{ if $index }},{{ end }}{{ $.Release.Name }}-{{ $index }}.{{ include "godwit.domain" $ }}:7420
{{- end }}
{{- end }}

{{/* The hosts' --join list. Only a host in it accepts `godwit init`. */}}
{{- define "godwit.join" -}}
{{ join "," .Values.join | default (include "godwit.seeds" .) }}
{{- end }}

{{- define "godwit.pod" -}}
automountServiceAccountToken: false
# Variables such as GODWIT_PORT would be read as settings.
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "godwit.container" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The command, with the certificate that is mounted at /certs. */}}
{{- define "godwit.command" -}}
godwit{{ if .Values.tls.hostSecret }} --tls-ca /certs/ca.crt --tls-cert /certs/tls.crt --tls-key /certs/tls.key{{ end }}
{{- end }}

{{/* The volume for /certs. Takes a Secret's name, which may be empty. */}}
{{- define "godwit.certs" -}}
name: certs
{{- if . }}
secret: {secretName: {{ quote . }}, defaultMode: 0440}
{{- else }}
emptyDir: {}
{{- end }}
{{- end }}
