{{- /* `helm upgrade --reuse-values` does not add the defaults of values that the installed chart lacks. */}}
{{- $updater := .Values.updater | default dict }}
{{- if dig "enabled" true $updater }}
{{- $name := printf "%s-updater" .Release.Name }}
{{- $labels := include "godwit.labels" (list . "updater") | fromYaml | toJson }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}
{{- $pods = append $pods (printf "%s-%d" $.Release.Name .) }}
{{- end }}
{{- $pod := include "godwit.pod" . | fromYaml }}
{{- $container := include "godwit.container" . | fromYaml }}
{{- with $updater.tag }}
{{- $_ := set $container "image" (printf "%s:%v" $.Values.image.repository .) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ quote .Release.Name }}]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  # An update waits for as long as a pod is down.
  progressDeadlineSeconds: 2147483647
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- set $pod "automountServiceAccountToken" true | toYaml | nindent 6 }}
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: 1
      containers:
        - name: updater
          {{- toYaml $container | nindent 10 }}
          workingDir: /tmp
          command:
            - sh
            - -c
            - |
              {{- .Files.Get "updater.sh" | nindent 14 }}
          env:
            - {name: RELEASE, value: {{ quote .Release.Name }}}
            - {name: NAMESPACE, value: {{ quote .Release.Namespace }}}
            - {name: DOMAIN, value: {{ include "godwit.domain" . | quote }}}
            - {name: CHECKSUM, value: {{ include "godwit.checksum" . | quote }}}
            - {name: COMMAND, value: {{ include "godwit.command" . | quote }}}
            {{- if .Values.join }}
            - {name: LOCK, value: godwit/updater}
            - {name: GODWIT_CONNECT, value: {{ include "godwit.seeds" . | quote }}}
            {{- end }}
            - {name: ACCOUNT, value: /var/run/secrets/kubernetes.io/serviceaccount}
          # Makes `helm upgrade --wait` wait for the hosts.
          readinessProbe:
            exec: {command: [grep, -qx, up to date, /tmp/state]}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {cpu: 500m, memory: 256Mi}
          volumeMounts:
            - {name: state, mountPath: /tmp}
            - {name: certs, mountPath: /certs, readOnly: true}
      volumes:
        - {name: state, emptyDir: {}}
        - {{- include "godwit.certs" .Values.tls.hostSecret | nindent 10 }}
{{- end }}
