shared:
  definition: &definition
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: things.example.com}
    spec:
      group: example.com
      scope: Namespaced
      names: {kind: Thing, plural: things}
      versions:
      - &alpha {name: v1alpha1, served: true, storage: false, schema: &schema {openAPIV3Schema: {type: object}}}
      - &v1 {name: v1, served: true, storage: true, schema: *schema}
  thing: &thing {apiVersion: example.com/v1, kind: Thing, metadata: {name: thing}}
  map: &map {apiVersion: v1, kind: ConfigMap, metadata: {name: dependent, labels: {role: dependent}}}
  owner: &owner {apiVersion: v1, kind: ConfigMap, metadata: {name: owner}}
  owned: &owned
    metadata:
      ownerReferences: [&by-owner {apiVersion: v1, kind: ConfigMap, name: owner, uid: "${configmaps/owner#/metadata/uid}", blockOwnerDeletion: true}]
  by-thing: &by-thing {apiVersion: example.com/v1alpha1, kind: Thing, name: thing, uid: "${things/thing#/metadata/uid}"}
  held: &held {metadata: {finalizers: [example.com/hold]}}
  namespace: &namespace {apiVersion: v1, kind: Namespace, metadata: {name: team}}

cases:
  owner-in-a-version-that-is-served-again:
    controllers: &collector [garbage-collector-controller]
    steps:
    - create: *definition
    - create: *thing
    - create: *owner
    - create: [*map, {metadata: {ownerReferences: [*by-thing, *by-owner]}}]
    - wait: 5
    - patch: {of: customresourcedefinitions, with: {spec: {versions: [{name: v1alpha1, served: false, storage: false, schema: *schema}, *v1]}}}
    # The other owner goes after the collector's next discovery. In the scene `unserved-owner` it goes before it.
    - wait: 5
    - delete: {of: configmaps/owner}
    - keep: {seconds: 35, expect: {of: configmaps/dependent}}
    - delete: {of: things/thing}
    - patch: {of: customresourcedefinitions, with: {spec: {versions: [*alpha, *v1]}}}
    - expect: {of: configmaps/dependent, count: 0, within: 5}

  owner-name-with-a-slash-is-not-looked-up:
    controllers: *collector
    steps:
    - create: *owner
    - create: [*map, {metadata: {ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: team/owner, uid: "${configmaps/owner#/metadata/uid}"}]}}]
    - keep: {seconds: 30, expect: {of: configmaps/dependent}}

  dependents-go-with-the-definition-of-their-owner:
    controllers: *collector
    # A new collector has not seen the deletion, and can no longer ask for the owner.
    without: [controllers-crash]
    steps:
    - create: *definition
    - create: *thing
    - create: [*map, {metadata: {ownerReferences: [*by-thing]}}]
    - keep: {seconds: 5, expect: {of: configmaps/dependent}}
    - refuse: {requests: "generic-garbage-collector GET */configmaps/dependent", code: 503}
    - delete: {of: customresourcedefinitions}
    - gone: customresourcedefinitions
    - wait: 3
    - allow
    - expect: {of: configmaps/dependent, count: 0, within: 10}

  failed-discovery-does-not-stop-the-watches:
    controllers: *collector
    without: [controllers-crash]
    steps:
    - create: *definition
    - create: *owner
    - wait: 5
    - refuse: {requests: "* GET /apis/example.com/v1", code: 503}
    - refuse: {requests: "* GET /apis/example.com/v1alpha1", code: 503}
    - wait: 35
    - requests: {matching: "* GET /apis/example.com/v1", at-least: 2}
    - create: [*thing, *owned]
    - wait: 1
    - delete: {of: configmaps/owner, options: {propagationPolicy: Orphan}}
    - expect: {of: configmaps/owner, count: 0, within: 5}
    - always: {of: things/thing, has: {metadata: {ownerReferences: []}}}
    - allow

  kinds-that-cannot-be-listed-delay-the-start-once:
    controllers: *collector
    steps:
    - refuse: {requests: "* GET /apis/storage.k8s.io/v1/volume*", code: 503}
    - refuse: {requests: "* GET /apis/networking.k8s.io/v1/*", code: 503}
    # This kind has the plural of the built-in events, which the collector ignores.
    - create: [*definition, {metadata: {name: events.example.com}, spec: {names: {kind: Event, plural: events}}}]
    - create: *owner
    - create: [*thing, *owned, {kind: Event}]
    - restart-controllers
    - delete: {of: configmaps/owner}
    - expect: {of: events/thing, count: 0, within: 35}
    - allow

  owner-awaits-the-first-list-of-a-new-kind:
    controllers: *collector
    without: [controllers-crash]
    steps:
    - refuse: &unlisted {requests: "* GET /apis/example.com/v1/things?*", code: 503}
    - create: *definition
    - create: *owner
    - create: [*thing, *owned]
    - wait: 2
    - delete: {of: configmaps/owner, options: {propagationPolicy: Orphan}}
    - keep: {seconds: 2, expect: {of: configmaps/owner}}
    - requests: {matching: "* GET */configmaps/owner", at-most: 1}
    - allow
    - expect: {of: configmaps/owner, count: 0, within: 2}
    - always: {of: things/thing, has: {metadata: {ownerReferences: []}}}

  rejected-patch-does-not-keep-others-from-being-orphaned:
    controllers: *collector
    steps:
    - create: *owner
    - repeat: {times: 10, steps: [{create: [*map, *owned, {metadata: {name: "map-${n}"}}]}]}
    - refuse: {requests: "* PATCH */configmaps/map-4", code: 503}
    - wait: 1
    - delete: {of: configmaps/owner, options: {propagationPolicy: Orphan}}
    - always: {of: "configmaps?role=dependent", count: 10}
    - expect: {of: "configmaps?role=dependent", where: {metadata: {ownerReferences: []}}, count: 9, within: 2}
    - keep: {seconds: 3, expect: {of: configmaps/owner}}
    - allow
    - expect: {of: configmaps/owner, count: 0, within: 20}
    - check: {of: configmaps/map-4, has: {metadata: {ownerReferences: []}}}

  owner-that-no-watch-ever-showed:
    controllers: *collector
    without: [controllers-crash]
    steps:
    - refuse: *unlisted
    - create: *definition
    - create: *thing
    - create: [*map, {metadata: {ownerReferences: [*by-thing]}}]
    - keep: {seconds: 20, expect: {of: configmaps/dependent}}
    - delete: {of: things/thing}
    - allow
    - expect: {of: configmaps/dependent, count: 0, within: 310}

  owner-is-not-checked-for-each-dependent:
    controllers: *collector
    steps:
    - create: *owner
    - repeat: {times: 20, steps: [{create: [*map, *owned, *held, {metadata: {name: "map-${n}"}}]}]}
    - delete: {of: configmaps/owner, options: {propagationPolicy: Foreground}}
    - expect: {of: "configmaps?role=dependent", count: 20, has: {metadata: {deletionTimestamp: "*"}}}
    - wait: 1
    - forget-requests
    - patch: {of: "configmaps?role=dependent", with: {metadata: {finalizers: null}}}
    - expect: {of: configmaps/owner, count: 0, within: 1}
    - requests: {matching: "* GET */configmaps/owner"}

  users-of-metadata-share-one-watch:
    controllers: [namespace-controller, garbage-collector-controller, resourcequota-controller, endpoints-controller]
    without: [controllers-crash]
    steps:
    - requests: {matching: "*controller* GET /api/v1/pods?*watch=true*", at-most: 1}
    - requests: {matching: "generic-garbage-collector GET /api/v1/pods?*", count: 0}
    - requests: {matching: "* GET /api/v1/secrets?*watch=true*"}
    - requests: {matching: "* GET /api/v1/configmaps?*watch=true*"}

  stuck-objects-do-not-hide-or-block-the-others:
    controllers: [namespace-controller]
    page-size: 3
    without: [controllers-crash]
    steps:
    - create: *namespace
    # The first page holds only objects with finalizers.
    - repeat: {times: 4, steps: [{create: [*map, *held, {metadata: {name: "held-${n}", namespace: team}}]}]}
    - repeat: {times: 6, steps: [{create: [*map, {metadata: {name: "map-${n}", namespace: team}}]}]}
    - refuse: {requests: "* DELETE */configmaps/map-1", code: 503}
    - delete: {of: namespaces/team}
    - expect: {of: configmaps@team, count: 5, within: 5}
    - expect: {of: namespaces/team, has: {status: {conditions: [{type: NamespaceDeletionContentFailure, status: "True"}]}}}
    - requests: {matching: "* GET */team/configmaps?*continue=*", at-least: 1}
    - jump-seconds: 3600
    - wait: 100
    - allow
    - patch: {of: configmaps@team, with: {metadata: {finalizers: null}}}
    - expect: {of: namespaces/team, count: 0, within: 65}

  namespace-is-not-listed-for-each-pod-that-ends:
    controllers: [namespace-controller, serviceaccount-controller]
    steps:
    - create: *namespace
    - repeat:
        times: 20
        steps:
        - create:
          - {apiVersion: v1, kind: Pod, metadata: {name: "pod-${n}", namespace: team}, spec: {schedulerName: none, containers: [{name: main, image: v1}]}}
          - *held
    - delete: {of: namespaces/team}
    - expect: {of: pods@team, count: 20, has: {metadata: {deletionTimestamp: "*"}}}
    - patch: {of: pods@team, with: {metadata: {finalizers: null}}}
    - expect: {of: namespaces/team, count: 0, within: 1}
    - requests: {matching: "* GET /api/v1/namespaces/team/pods?*", at-least: 1, at-most: 6}

  quota-counts-all-pages-and-keeps-what-it-cannot-count:
    controllers: [resourcequota-controller]
    page-size: 3
    steps:
    - create: *definition
    - repeat: {times: 8, steps: [{create: [*thing, {metadata: {name: "thing-${n}"}}]}]}
    - repeat: {times: 2, steps: [{create: {apiVersion: v1, kind: Secret, metadata: {name: "secret-${n}"}}}]}
    - create: {apiVersion: v1, kind: ResourceQuota, metadata: {name: small}, spec: {hard: {count/things.example.com: "10", secrets: "10"}}}
    - expect: &counted {of: resourcequotas, has: {status: {used: {count/things.example.com: "8"}}}}
    - always: *counted
    - refuse: {requests: "* GET /apis/example.com/v1/*", code: 503}
    - delete: {of: secrets/secret-0}
    - expect: {of: resourcequotas, has: {status: {used: {secrets: "1"}}}, within: 5}
    - refuse: {requests: "* GET /apis/example.com/*", code: 503}
    - delete: {of: secrets/secret-1}
    - expect: {of: resourcequotas, has: {status: {used: {secrets: "0"}}}, within: 5}
    - allow
