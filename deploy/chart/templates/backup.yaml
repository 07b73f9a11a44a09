{{- if .Values.backup.enabled }}
{{- $secret := .Values.backup.secret | default .Values.tls.rootSecret }}
{{- if and .Values.tls.hostSecret (not $secret) }}
{{- fail "backups need backup.secret or tls.rootSecret" }}
{{- end }}
{{- $labels := include "godwit.labels" (list . "backup") | fromYaml | toJson }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{ $labels }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # Only the pruning has failed, so another attempt would just add a backup.
      podFailurePolicy:
        rules:
          - {action: FailJob, onExitCodes: {operator: In, values: [100]}}
      template:
        metadata:
          labels: {{ $labels }}
        spec:
          {{- include "godwit.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "godwit.container" . | nindent 14 }}
              workingDir: /backups
              command:
                - sh
                - -ec
                - |
                  name={{ .Release.Name }}
                  rm -rf $name.partial
                  {{ include "godwit.command" . }} backup create $name.partial
                  godwit backup verify $name.partial
                  newest=$name.$(date -u +%Y%m%dT%H%M%SZ)
                  mv $name.partial $newest
                  godwit backup prune $newest
                  {{- with .Values.backup.keep }} --keep-last={{ int . }}
                  {{- with $.Values.backup.shortenTo }} --shorten-to={{ int . }}{{ end }}
                  {{- end }} || exit 100
              env:
                - {name: GODWIT_CONNECT, value: {{ include "godwit.seeds" . | quote }}}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: certs, mountPath: /certs, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ required "backups need backup.claimName" .Values.backup.claimName | quote }}
            - {{- include "godwit.certs" $secret | nindent 14 }}
{{- end }}
