# Each completion is counted once, a failing Job stops at its backoff limit, and a finished Job goes after its TTL.
controllers: [job-controller, ttl-after-finished-controller]
steps:
- create:
    apiVersion: batch/v1
    kind: Job
    metadata: {name: work}
    spec:
      completions: 4
      parallelism: 2
      template:
        spec: &pod
          restartPolicy: Never
          containers: [{name: main, image: v1}]
- create:
    apiVersion: batch/v1
    kind: Job
    metadata: {name: failing}
    spec:
      backoffLimit: 1
      template: {metadata: {annotations: {simulation/exit-code: "1"}}, spec: *pod}
- create:
    apiVersion: batch/v1
    kind: Job
    metadata: {name: indexed}
    spec: {completionMode: Indexed, completions: 2, parallelism: 2, template: {spec: *pod}}
- expect: {of: jobs/indexed, has: {status: {completedIndexes: "0,1", conditions: [{type: Complete}]}}}
- patch: {of: jobs/indexed, with: {spec: {ttlSecondsAfterFinished: 10}}}
- expect: {of: jobs/work, has: {status: {succeeded: 4, conditions: [{type: Complete}]}}}
- expect: {of: jobs/failing, has: {status: {failed: 2, conditions: [{type: Failed, reason: BackoffLimitExceeded}]}}}
- gone: jobs/indexed
- expect: {of: pods, count: 6, has: {metadata: {finalizers: []}}}
