# An owner whose version is no longer served still exists, so its dependent stays.
controllers: [garbage-collector-controller]
# Whether the reference to the deleted owner is removed depends on when the collector next reads discovery.
ignore: [ownerReferences]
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
      - {name: v1alpha1, served: true, storage: false, schema: &schema {openAPIV3Schema: {type: object}}}
      - &v1 {name: v1, served: true, storage: true, schema: *schema}
- create: {apiVersion: example.com/v1, kind: Widget, metadata: {name: kept}}
- create: {apiVersion: example.com/v1, kind: Widget, metadata: {name: deleted}}
- create: {apiVersion: v1, kind: ConfigMap, metadata: {name: other-owner}}
- create:
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: wanted
      ownerReferences:
      - {apiVersion: example.com/v1alpha1, kind: Widget, name: kept, uid: "${widgets/kept#/metadata/uid}"}
      - {apiVersion: v1, kind: ConfigMap, name: other-owner, uid: "${configmaps/other-owner#/metadata/uid}"}
- create:
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: garbage
      ownerReferences:
      - {apiVersion: example.com/v1alpha1, kind: Widget, name: deleted, uid: "${widgets/deleted#/metadata/uid}"}
- delete: {of: widgets/deleted}
- gone: configmaps/garbage
- patch:
    of: customresourcedefinitions/widgets.example.com
    with: {spec: {versions: [{name: v1alpha1, served: false, storage: false, schema: *schema}, *v1]}}
- delete: {of: configmaps/other-owner}
- keep: {seconds: 35, expect: {of: configmaps/wanted}}
