# A migration stores all objects in the CRD's new storage version, and only then is the old version forgotten.
controllers: [storage-version-migrator-controller]
page-size: 2
steps:
- create:
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: widgets.example.com}
    spec:
      group: example.com
      scope: Namespaced
      names: {kind: Widget, plural: widgets}
      versions:
      - {name: v1, served: true, storage: true, schema: &schema {openAPIV3Schema: {type: object}}}
      - {name: v2, served: true, storage: false, schema: *schema}
- repeat: {times: 5, steps: [{create: {apiVersion: example.com/v1, kind: Widget, metadata: {name: "widget-${n}"}}}]}
- patch:
    of: customresourcedefinitions/widgets.example.com
    with:
      spec:
        versions:
        - {name: v1, served: true, storage: false, schema: *schema}
        - {name: v2, served: true, storage: true, schema: *schema}
- check: {of: widgets, count: 5, has: {apiVersion: example.com/v1}}
- create:
    apiVersion: storagemigration.k8s.io/v1
    kind: StorageVersionMigration
    metadata: {name: widgets}
    spec: {resource: {group: example.com, resource: widgets}}
- expect: {of: customresourcedefinitions, has: {status: {storedVersions: {length: 1, "0": v2}}}}
- check: {of: widgets, count: 5, has: {apiVersion: example.com/v2, metadata: {generation: 1}}}
- expect:
    of: storageversionmigrations
    has: {status: {conditions: [{type: Running, status: "False"}, {type: Succeeded, status: "True"}]}}
- expect:
    of: customresourcedefinitions
    has: {status: {conditions: [{type: StorageMigrating, status: "False", reason: MigrationSucceeded}]}}
