# Each Job fetches the page through DNS and the Service, once. Those that fail stay.
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  annotations: {helm.sh/hook: pre-upgrade}
spec: {{ include "fetch" . }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "* * * * *"
  failedJobsHistoryLimit: 100
  jobTemplate:
    spec: {{ include "fetch" . }}
{{- define "fetch" }}
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          containers: [{name: fetch, image: "busybox:1.37", command: [wget, -O-, "http://web"]}]
{{- end }}
