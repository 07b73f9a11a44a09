{{- $labels := include "godwit.labels" (list . "host") | fromYaml | toJson }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: godwit, port: 7420, appProtocol: tcp}
    {{- if .Values.etcd }}
    - {name: etcd, port: 2379, appProtocol: tcp}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-hosts
  labels: {{ $labels }}
spec:
  clusterIP: None
  # Hosts must find each other before they are ready, and while they wait to stop.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: godwit, port: 7420, appProtocol: tcp}
    - {name: metrics, port: 9420}
