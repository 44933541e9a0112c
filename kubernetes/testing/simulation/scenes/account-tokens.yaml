# A token Secret is filled, and goes with its account. A generated token that is never used is invalidated after a year,
# and deleted after another.
controllers: [serviceaccount-token-controller, legacy-serviceaccount-token-cleaner-controller]
steps:
- create: {apiVersion: v1, kind: ServiceAccount, metadata: {name: deleted}}
- create: {apiVersion: v1, kind: ServiceAccount, metadata: {name: legacy}, secrets: [{name: legacy}]}
- create:
    apiVersion: v1
    kind: Secret
    metadata: {name: deleted, annotations: {kubernetes.io/service-account.name: deleted}}
    type: kubernetes.io/service-account-token
- create:
    apiVersion: v1
    kind: Secret
    metadata: {name: legacy, annotations: {kubernetes.io/service-account.name: legacy}}
    type: kubernetes.io/service-account-token
- expect: {of: secrets, count: 2, has: {data: {token: "*"}}}
- delete: {of: serviceaccounts/deleted}
- gone: secrets/deleted
- jump-days: 370
- expect: {of: secrets/legacy, has: {metadata: {labels: {kubernetes.io/legacy-token-invalid-since: "*"}}}}
- jump-days: 370
- gone: secrets
# The account keeps its reference to the Secret if the controller misses the deletion, as upstream's does.
- delete: {of: serviceaccounts/legacy}
