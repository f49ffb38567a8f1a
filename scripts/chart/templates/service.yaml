apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: fnode
    app.kubernetes.io/instance: {{ .Release.Name | quote }}
  ports:
    - name: peers
      port: {{ .Values.port }}
