# A bootstrap token signs cluster-info until it expires. The simulation starts on 5 January 2026.
controllers: [bootstrap-signer-controller, token-cleaner-controller]
steps:
- create: {apiVersion: v1, kind: ConfigMap, metadata: {name: cluster-info, namespace: kube-public}, data: {kubeconfig: text}}
- create:
    apiVersion: v1
    kind: Secret
    metadata: {name: bootstrap-token-abcdef, namespace: kube-system}
    type: bootstrap.kubernetes.io/token
    stringData:
      token-id: abcdef
      token-secret: 0123456789abcdef
      usage-bootstrap-signing: "true"
      expiration: "2026-01-06T00:00:00Z"
- expect: {of: configmaps/cluster-info@kube-public, has: {data: {jws-kubeconfig-abcdef: "*"}}}
- keep: {seconds: 3, expect: {of: secrets@kube-system}}
- jump-days: 1
- gone: secrets@kube-system
- expect: {of: configmaps/cluster-info@kube-public, has: {data: {jws-kubeconfig-abcdef: null}}}
