shared:
  job: &job
    apiVersion: batch/v1
    kind: Job
    metadata: {name: work}
    spec: &spec
      template:
        spec: {restartPolicy: Never, containers: [{name: main, image: v1}]}
  failing: &failing {spec: {template: {metadata: {annotations: {simulation/exit-code: "42"}}}}}
  endless: &endless {spec: {template: {metadata: {annotations: {simulation/seconds: "3600"}}}}}
  cron-job: &cron-job
    apiVersion: batch/v1
    kind: CronJob
    metadata: {name: tick}
    spec: {schedule: "*/2 * * * *", jobTemplate: {spec: *spec}}

cases:
  runs-until-enough-pods-have-succeeded:
    controllers: &controllers [job-controller]
    steps:
    - create: [*job, {spec: {parallelism: 3, completions: 3, completionMode: Indexed}}]
    - expect:
        of: jobs
        has:
          status:
            succeeded: 3
            ready: 0
            completedIndexes: 0-2
            uncountedTerminatedPods: {succeeded: null}
            conditions: [{type: Complete, status: "True", reason: CompletionsReached}]
    - check: {of: pods, count: 3, has: {metadata: {finalizers: []}}}
    - check: {of: pods, where: {spec: {hostname: work-2}}}

  backoff-limit-per-index:
    controllers: *controllers
    steps:
    - create: [*job, *failing, {spec: {parallelism: 2, completions: 2, completionMode: Indexed, backoffLimitPerIndex: 1}}]
    - expect: {of: jobs, has: {status: {failedIndexes: "0,1", conditions: [{type: Failed, reason: FailedIndexes}]}}}
    - check: {of: pods, count: 4}
    - check: {of: pods, where: {metadata: {annotations: {batch.kubernetes.io/job-index-failure-count: "1"}}}, count: 2}

  success-policy:
    controllers: *controllers
    steps:
    - create: [*job, {spec: {completions: 3, completionMode: Indexed, successPolicy: {rules: [{succeededCount: 1}]}}}]
    - expect: {of: jobs, has: {status: {succeeded: 1, conditions: [{type: Complete, reason: SuccessPolicy}]}}}

  exponential-backoff:
    controllers: *controllers
    # A restart forgets the failures that have been counted, as upstream's does.
    without: [controllers-crash]
    steps:
    - create: [*job, *failing, {spec: {backoffLimit: 2}}]
    - expect: {of: jobs, has: {status: {failed: 1}}}
    - keep: {seconds: 8, expect: {of: pods}}
    - expect: {of: jobs, has: {status: {failed: 2}}, within: 8}
    - keep: {seconds: 18, expect: {of: pods, count: 2}}
    - expect: {of: jobs, has: {status: {failed: 3, conditions: [{type: Failed, reason: BackoffLimitExceeded}]}}, within: 8}

  exit-code-fails-the-job-at-once:
    controllers: *controllers
    steps:
    - create: [*job, *failing, {spec: {podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {operator: In, values: [42]}}]}}}]
    - expect:
        of: jobs
        has: {status: {failed: 1, conditions: [{type: FailureTarget, reason: PodFailurePolicy}, {type: Failed, reason: PodFailurePolicy}]}}

  deadline-runs-after-the-suspension:
    controllers: *controllers
    steps:
    - create: [*job, *endless, {spec: {suspend: true, activeDeadlineSeconds: 30}}]
    - expect: {of: jobs, has: {status: {conditions: [{type: Suspended, status: "True", reason: JobSuspended}]}}}
    - keep: {seconds: 10, expect: {of: pods, count: 0}}
    - patch: {of: jobs, with: {spec: {suspend: false}}}
    - expect: &active {of: jobs, has: {status: {active: 1}}}
    - keep: {seconds: 22, expect: *active}
    - expect: {of: jobs, has: {status: {failed: 1, conditions: [&exceeded {type: Failed, reason: DeadlineExceeded}]}}, within: 15}

  deadline-holds-while-pods-are-refused:
    controllers: *controllers
    steps:
    - refuse: {requests: "* POST */pods"}
    - create: [*job, {spec: {activeDeadlineSeconds: 100}}]
    - expect: {of: jobs, has: {status: {conditions: [*exceeded]}}, within: 105}

  starts-within-a-minute-after-a-long-refusal:
    controllers: *controllers
    without: [controllers-crash]
    steps:
    - refuse: {requests: "* POST */pods"}
    - create: *job
    - wait: 360
    - allow
    - expect: {of: pods, within: 62}

  stuck-finalizer-does-not-block-new-pods:
    controllers: *controllers
    steps:
    - refuse: {requests: "job-controller PATCH *"}
    - create: [*job, {spec: {completions: 3}}]
    - expect: {of: pods, count: 3, has: {metadata: {finalizers: ["*"]}}, within: 30}
    - allow
    - expect: {of: jobs, has: {status: {succeeded: 3}}, within: 70}

  undeletable-pod-stays-active:
    controllers: *controllers
    steps:
    - create: [*job, *endless, {spec: {parallelism: 3, completions: 3}}]
    - expect: {of: jobs, has: {status: {ready: 3}}}
    - refuse: {requests: "job-controller * */pods/${pods#/metadata/name}"}
    - patch: {of: jobs, with: {spec: {suspend: true}}}
    - expect: {of: pods, within: 10}
    - expect: {of: jobs, has: {status: {active: 1}}, within: 10}

  # The simulation starts at 10:00, and a Job is named after its minute since the epoch.
  cron-job-starts-jobs-on-time:
    controllers: [cronjob-controller, job-controller]
    steps:
    - create: [*cron-job, {spec: {successfulJobsHistoryLimit: 1}}]
    - expect: {of: jobs/tick-29460122, within: 120}
    - keep: {seconds: 110, expect: {of: jobs}}
    - expect: {of: jobs, has: {metadata: {name: tick-29460124}}, within: 20}
    - expect: {of: cronjobs, has: {status: {active: null, lastScheduleTime: "2026-01-05T10:04:00Z", lastSuccessfulTime: "~T10:04:"}}}
    - patch: &suspend {of: cronjobs, with: {spec: {suspend: true}}}

  replace-waits-until-the-old-job-is-deleted:
    controllers: [cronjob-controller]
    steps:
    - refuse: {requests: "* DELETE */jobs/*"}
    - create: [*cron-job, {spec: {concurrencyPolicy: Replace}}]
    - expect: &first {of: jobs, has: {metadata: {name: tick-29460122}}}
    - keep: {seconds: 130, expect: *first}
    - requests: {matching: "* DELETE */jobs/*", at-least: 1}
    - allow
    - expect: {of: cronjobs, has: {status: {active: {length: 1, "0": {name: tick-29460124}}}}, within: 60}
    - patch: *suspend
