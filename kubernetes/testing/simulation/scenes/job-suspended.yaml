# Suspending a Job removes its pods without counting them as failed. Deleting a Job releases its pods' finalizers.
controllers: [job-controller]
steps:
- create:
    apiVersion: batch/v1
    kind: Job
    metadata: {name: long}
    spec:
      parallelism: 2
      template:
        metadata: {annotations: {simulation/seconds: "3600"}}
        spec:
          restartPolicy: Never
          containers: [{name: main, image: v1}]
- expect: {of: jobs/long, has: {status: {ready: 2}}}
- patch: {of: jobs/long, with: {spec: {suspend: true}}}
- gone: pods
- patch: {of: jobs/long, with: {spec: {suspend: false}}}
- expect: {of: pods, count: 2, has: {status: {phase: Running}}}
- expect: {of: jobs/long, has: {status: {ready: 2, failed: null}}}
- delete: {of: pods}
- expect: {of: jobs/long, has: {status: {active: 2, failed: 2}}}
- delete: {of: jobs/long, options: {propagationPolicy: Background}}
- gone: pods
