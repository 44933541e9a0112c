# A namespace gets its default objects, and its deletion removes all that it holds.
controllers: [namespace-controller, serviceaccount-controller, root-ca-certificate-publisher-controller]
steps:
- create: {apiVersion: v1, kind: Namespace, metadata: {name: team}}
- expect: {of: serviceaccounts/default@team}
- expect: {of: configmaps/kube-root-ca.crt@team}
- create: {apiVersion: v1, kind: Secret, metadata: {name: password, namespace: team}}
- create: {apiVersion: v1, kind: Secret, metadata: {name: password}}
- create:
    apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: web, namespace: team}
    spec:
      replicas: 2
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers: [{name: main, image: v1}]
- expect: {of: pods@team, count: 2, has: {status: {phase: Running}}}
- delete: {of: namespaces/team}
- gone: namespaces/team
- gone: pods@team
- gone: secrets@team
- expect: {of: secrets/password}
