# With the policy Replace, a Job that runs too long gives way to the next, and two never run at once.
controllers: [cronjob-controller]
steps:
- create:
    apiVersion: batch/v1
    kind: CronJob
    metadata: {name: report}
    spec:
      schedule: "* * * * *"
      concurrencyPolicy: Replace
      jobTemplate:
        spec:
          template:
            metadata: {annotations: {simulation/seconds: "3600"}}
            spec:
              restartPolicy: Never
              containers: [{name: main, image: v1}]
- expect: {of: jobs, has: {status: {active: 1}}}
- remember: {name: first, value: "${jobs#/metadata/name}"}
- expect: {of: jobs, has: {metadata: {name: "!${first}"}, status: {active: 1}}}
- delete: {of: cronjobs/report}
- gone: jobs
- gone: pods
