{{- /* `helm upgrade --reuse-values` does not add the defaults of values that the installed chart lacks. */}}
{{- $follow := .Values.backup.follow | default dict }}
{{- if $follow.url }}
{{- $secret := .Values.backup.secret | default .Values.tls.rootSecret }}
{{- if and .Values.tls.hostSecret (not $secret) }}
{{- fail "backups need backup.secret or tls.rootSecret" }}
{{- end }}
{{- if and (hasPrefix "/" $follow.url) (not $follow.claimName) }}
{{- fail "backups to a directory need backup.follow.claimName" }}
{{- end }}
{{- $labels := include "godwit.labels" (list . "backup-follow") | fromYaml | toJson }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-backup-follow
  labels: {{ $labels }}
spec:
  # A destination has one writer.
  strategy: {type: Recreate}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ $follow.podAnnotations | default dict | toJson }}
    spec:
      {{- include "godwit.pod" . | nindent 6 }}
      containers:
        - name: follow
          {{- include "godwit.container" . | nindent 10 }}
          command: {{ include "godwit.command" . | splitList " " | toJson }}
          args:
            - backup
            - follow
            - {{ quote $follow.url }}
            - {{ $follow.every | default "1m" | printf "--every=%s" | quote }}
            {{- with $follow.keep }}
            - {{ printf "--keep=%s" . | quote }}
            {{- end }}
            - --scratch-dir=/tmp
            - --metrics-listen=0.0.0.0:9421
            {{- range $follow.encryptTo }}
            - {{ printf "--encrypt-to=%s" . | quote }}
            {{- end }}
            {{- range $follow.args }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: GODWIT_CONNECT, value: {{ include "godwit.seeds" . | quote }}}
          {{- with $follow.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 9421}
          resources: {{ $follow.resources | default dict | toJson }}
          volumeMounts:
            - {name: scratch, mountPath: /tmp}
            - {name: certs, mountPath: /certs, readOnly: true}
            {{- if $follow.claimName }}
            - {name: backups, mountPath: /backups}
            {{- end }}
      volumes:
        - {{ $follow.scratchVolume | default (dict "emptyDir" dict) | merge (dict "name" "scratch") | toJson }}
        - {{- include "godwit.certs" $secret | nindent 10 }}
        {{- with $follow.claimName }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
{{- end }}
