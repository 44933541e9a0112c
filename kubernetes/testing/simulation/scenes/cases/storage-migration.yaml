shared:
  controllers: &controllers [storage-version-migrator-controller]
  old: &old {name: v1, served: true, storage: false, schema: &schema {openAPIV3Schema: {type: object}}}
  new: &new {name: v2, served: true, storage: true, schema: *schema}
  # Five widgets are stored in v1, and the storage version is v2.
  widgets: &widgets
  - create:
      apiVersion: apiextensions.k8s.io/v1
      kind: CustomResourceDefinition
      metadata: {name: widgets.example.com}
      spec:
        group: example.com
        scope: Namespaced
        names: {kind: Widget, plural: widgets}
        versions: [{name: v1, served: true, storage: true, schema: *schema}]
  - repeat: {times: 5, steps: [{create: {apiVersion: example.com/v1, kind: Widget, metadata: {name: "widget-${n}"}}}]}
  - patch: {of: customresourcedefinitions, with: {spec: {versions: [*old, *new]}}}
  migration: &migration
    apiVersion: storagemigration.k8s.io/v1
    kind: StorageVersionMigration
    metadata: {name: first}
    spec: {resource: {group: example.com, resource: widgets}}
  retrying: &retrying
    of: storageversionmigrations/first
    has: {status: {conditions: {length: 1, "0": {type: Running, status: "True", message: "~retrying after an error"}}}}
  succeeded: &succeeded {of: storageversionmigrations/first, has: {status: {conditions: [{type: Succeeded}]}}}
  migrated: &migrated {of: widgets, count: 5, has: {apiVersion: example.com/v2}}
  both-versions: &both-versions {of: customresourcedefinitions, has: {status: {storedVersions: [v1, v2]}}}
  abandoned: &abandoned {of: customresourcedefinitions, has: {status: {conditions: [{reason: MigrationFailed}]}}}

cases:
  failed-list-is-not-the-end:
    controllers: *controllers
    page-size: 2
    steps:
    - *widgets
    - refuse: {requests: "storage-version-migrator-controller GET */widgets?*continue=*", code: 500}
    - create: *migration
    - expect: *retrying
    - keep: {seconds: 100, expect: *both-versions}
    - requests: {matching: "* GET */widgets?*continue=*", at-least: 2, at-most: 30}
    - allow
    - expect: *succeeded
    - check: *migrated

  response-that-is-no-list-is-not-an-empty-list:
    controllers: *controllers
    steps:
    - *widgets
    - refuse: {requests: "storage-version-migrator-controller GET */widgets?*", code: 200}
    - create: *migration
    - expect: *retrying
    - keep: {seconds: 10, expect: *both-versions}

  failed-discovery-is-not-a-missing-resource:
    controllers: *controllers
    steps:
    - *widgets
    - refuse: {requests: "storage-version-migrator-controller GET /apis/example.com/v2", code: 503}
    - create: *migration
    - wait: 100
    - expect: *retrying
    - allow
    - expect: *succeeded

  expired-list-begins-again:
    controllers: *controllers
    page-size: 2
    steps:
    - *widgets
    - refuse: {requests: "storage-version-migrator-controller GET */widgets?*continue=*", code: 410, times: 1}
    - create: *migration
    - expect: *succeeded
    - check: *migrated
    - requests: {matching: "* PATCH */widgets/*", count: 5}

  restart-skips-what-is-done:
    controllers: *controllers
    page-size: 2
    steps:
    - *widgets
    # This 404 is not about the object, as when its version is no longer served.
    - refuse: {requests: "* PATCH */widgets/widget-4*", code: 404}
    - create: *migration
    - expect: *retrying
    - create: [*migration, {metadata: {name: second}}]
    - keep: {seconds: 5, expect: {of: storageversionmigrations/second, has: {status: {conditions: []}}}}
    - forget-requests
    - restart-controllers
    - allow
    - expect: *succeeded
    - check: *migrated
    - expect: {of: storageversionmigrations/second, has: {status: {conditions: [{type: Succeeded}]}}}
    # Only the second migration has sent this one again.
    - requests: {matching: "* PATCH */widgets/widget-0*", count: 1}

  object-that-is-deleted-meanwhile-is-skipped:
    controllers: *controllers
    page-size: 2
    steps:
    - *widgets
    - refuse: {requests: "storage-version-migrator-controller GET */widgets?*continue=*", code: 500}
    - create: *migration
    - expect: *retrying
    - delete: {of: widgets/widget-3}
    - allow
    - expect: *succeeded
    - check: {of: widgets, count: 4, has: {apiVersion: example.com/v2}}

  rejected-object-fails-the-migration-and-keeps-the-versions:
    controllers: *controllers
    steps:
    - *widgets
    - always: *both-versions
    - refuse: {requests: "* PATCH */widgets/widget-3*"}
    - create: *migration
    - expect: {of: storageversionmigrations, has: {status: {conditions: [{type: Failed, message: "~injected"}]}}}
    - expect: *abandoned

  change-of-the-definition-keeps-the-versions:
    controllers: *controllers
    steps:
    - *widgets
    - always: *both-versions
    - refuse: {requests: "* PATCH */widgets/widget-3*", code: 503}
    - create: *migration
    - expect: *retrying
    - patch: {of: customresourcedefinitions, with: {spec: {names: {shortNames: [wd]}}}}
    # The last step is repeated after the CRD's condition has ended.
    - allow
    - refuse: {requests: "* PATCH */customresourcedefinitions/*/status", code: 504, is-executed: true, times: 1}
    - expect: *succeeded
    - check: {of: customresourcedefinitions, has: {status: {conditions: [{message: "~generation mismatch"}]}}}

  deleted-migration-ends-the-condition:
    controllers: *controllers
    without: [controllers-crash]
    steps:
    - *widgets
    - refuse: {requests: "* PATCH */widgets/*", code: 503}
    - create: *migration
    - expect: *retrying
    - delete: {of: storageversionmigrations}
    - expect: *abandoned

  resource-must-exist-and-be-writable:
    controllers: *controllers
    steps:
    - create: *migration
    - create: [*migration, {metadata: {name: bindings}, spec: {resource: {group: "", resource: bindings}}}]
    - expect: {of: storageversionmigrations/bindings, has: {status: {conditions: [{type: Failed, message: "~verbs"}]}}}
    - expect: {of: storageversionmigrations/first, has: {status: {conditions: [{type: Failed, message: "~discovery"}]}}}
