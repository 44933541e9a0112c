# A report that is written every minute, to a claim that outlives the pods.
# To run it now: kubectl create job --from=cronjob/report report-now
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: reports}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  # For 02:30 each night, write "30 2 * * *".
  schedule: "* * * * *"
  timeZone: Europe/Berlin
  # A scheduled run does not start while the previous one is still running.
  concurrencyPolicy: Forbid
  # A run that was missed, for example during an outage, still starts up to five minutes late.
  startingDeadlineSeconds: 300
  # Only this many finished Jobs are kept, with their pods and logs.
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 2
      # Without a deadline, a run that hangs would block all later runs.
      activeDeadlineSeconds: 600
      template:
        metadata: {labels: {app: report}}
        spec:
          restartPolicy: Never
          volumes: [{name: reports, persistentVolumeClaim: {claimName: reports}}]
          containers:
          - name: report
            image: busybox:1.37
            command:
            - sh
            - -ec
            - |
              date >"/reports/$HOSTNAME.txt"
              echo "wrote report $(ls /reports/*.txt | wc -l)"
            volumeMounts: [{name: reports, mountPath: /reports}]
