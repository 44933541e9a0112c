# `helm test` runs this pod. It fails unless the Service answers with the greeting.
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  containers:
  - name: test
    image: {{ quote .Values.image }}
    env:
    - name: GREETING
      value: {{ quote .Values.greeting }}
    command: [sh, -c, '[ "$(timeout 10 wget -qO- http://{{ .Release.Name }})" = "$GREETING" ]']
