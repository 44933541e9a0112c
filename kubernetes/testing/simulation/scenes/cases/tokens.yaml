shared:
  secret: &secret
    apiVersion: v1
    kind: Secret
    metadata: {name: new, annotations: {kubernetes.io/service-account.name: ci}}
    type: kubernetes.io/service-account-token

cases:
  secret-is-filled-and-goes-with-its-account:
    controllers: [serviceaccount-token-controller]
    # The account keeps its reference to a Secret whose deletion the controller misses, as upstream's does.
    without: [controllers-crash]
    steps:
    # An account that the cache does not show yet is no reason to delete its Secret.
    - stall: {resource: serviceaccounts, seconds: 6}
    - create: {apiVersion: v1, kind: ServiceAccount, metadata: {name: ci}, secrets: [{name: old}, {name: other}]}
    - create: *secret
    - create: [*secret, {metadata: {name: old}, stringData: {token: in use, ca.crt: replaced}}]
    - create: [*secret, {metadata: {name: stale, annotations: {kubernetes.io/service-account.uid: of-a-predecessor}}}]
    - create: [*secret, {metadata: {name: lost, annotations: &nobody {kubernetes.io/service-account.name: nobody}}}]
    - create: [*secret, {metadata: {name: opaque, annotations: *nobody}, type: Opaque}]
    - expect: {of: secrets, count: 3, within: 5}
    # The values are the start of the root CA, "default" and "in use".
    - expect:
        of: secrets/new
        has:
          metadata: {annotations: {kubernetes.io/service-account.uid: "${serviceaccounts/ci#/metadata/uid}"}}
          data: {ca.crt: "~LS0tLS1CRUdJTiBDRVJUSUZJQ0FU", namespace: ZGVmYXVsdA==, token: "*"}
    - expect: {of: secrets/old, has: {data: {ca.crt: "~LS0tLS1CRUdJTiBDRVJUSUZJQ0FU", token: aW4gdXNl}}}
    - wait: 7
    - delete: {of: secrets/old}
    - expect: {of: serviceaccounts/ci, has: {secrets: {length: 1, "0": {name: other}}}}
    - delete: {of: serviceaccounts/ci}
    - expect: {of: secrets, has: {metadata: {name: opaque}}}

  secrets-and-config-maps-are-watched-by-selection:
    controllers:
    - serviceaccount-token-controller
    - legacy-serviceaccount-token-cleaner-controller
    - token-cleaner-controller
    - bootstrap-signer-controller
    - root-ca-certificate-publisher-controller
    without: [controllers-crash]
    steps:
    - requests: {matching: "* GET /api/v1/configmaps?*fieldSelector=metadata.name=kube-root-ca.crt*watch=true*"}
    - requests: {matching: "* GET /api/v1/namespaces/kube-public/configmaps?*fieldSelector=metadata.name=cluster-info*watch=true*"}
    - requests: {matching: "* GET */configmaps?*watch=true*", count: 2}
    - requests: {matching: "* GET /api/v1/secrets?*fieldSelector=type=kubernetes.io/service-account-token*watch=true*", count: 2}
    - requests: {matching: "* GET /api/v1/namespaces/kube-system/secrets?*fieldSelector=type=bootstrap.kubernetes.io/token*watch=true*", count: 2}
    - requests: {matching: "* GET */secrets?*watch=true*", count: 4}
