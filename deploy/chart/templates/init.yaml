{{- if .Values.init.enabled }}
{{- if and .Values.tls.hostSecret (not .Values.tls.rootSecret) }}
{{- fail "initialization needs tls.rootSecret; or set init.enabled=false and run `godwit init` yourself" }}
{{- end }}
{{- if and .Values.join (not .Values.init.hosts) }}
{{- fail "with join, set init.hosts to the number of all hosts in one release, and init.enabled=false in the others" }}
{{- end }}
{{- $labels := include "godwit.labels" (list . "init") | fromYaml | toJson }}
# Not a hook: `helm install --wait` runs those once the pods are ready, and they are not before this job.
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot be changed, so other values make another job.
  name: {{ .Release.Name }}-init-{{ include "godwit.checksum" . }}
  labels: {{ $labels }}
spec:
  podFailurePolicy:
    rules:
      - {action: FailJob, onExitCodes: {operator: In, values: [64]}}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- include "godwit.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: init
          {{- include "godwit.container" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              until {{ include "godwit.command" . }} admin status --json | grep -q '"cluster_id":"[^"]'; do
                created=$({{ include "godwit.command" . }} init --hosts {{ .Values.init.hosts | default .Values.replicas }} "$@")
                status=$?
                echo "$created"
                [ $status != 0 ] || exit 0
                # No retry mends invalid arguments (64), or a cluster that was created without its rules.
                [ $status != 64 ] && [ -z "$created" ] || exit 64
                sleep 2
              done
            - init
          args: {{ toStrings .Values.init.args | toJson }}
          env:
            - {name: GODWIT_CONNECT, value: {{ include "godwit.join" . | quote }}}
          volumeMounts:
            - {name: certs, mountPath: /certs, readOnly: true}
      volumes:
        - {{- include "godwit.certs" .Values.tls.rootSecret | nindent 10 }}
{{- end }}
