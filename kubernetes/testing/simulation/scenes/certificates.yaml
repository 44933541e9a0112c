# A node's requests for its client and serving certificates are approved, signed, and deleted when they are old.
controllers:
- certificatesigningrequest-approving-controller
- kubelet-serving-approving-controller
- certificatesigningrequest-signing-controller
- certificatesigningrequest-cleaner-controller
steps:
- create:
    apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRoleBinding
    metadata: {name: node-renewal}
    roleRef:
      apiGroup: rbac.authorization.k8s.io
      kind: ClusterRole
      name: "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient"
    subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:nodes"}]
- create:
    apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRoleBinding
    metadata: {name: serving-approver}
    roleRef:
      apiGroup: rbac.authorization.k8s.io
      kind: ClusterRole
      name: "system:certificates.k8s.io:kubelet-serving-approver"
    subjects: [{kind: ServiceAccount, namespace: kube-system, name: certificate-controller}]
# The authorizer has seen the bindings after this time, so the approvers need no retries.
- keep: {seconds: 15, expect: {of: clusterrolebindings/node-renewal}}
- create-as:
    node: node-1
    object:
      apiVersion: certificates.k8s.io/v1
      kind: CertificateSigningRequest
      metadata: {name: client}
      spec:
        signerName: kubernetes.io/kube-apiserver-client-kubelet
        usages: [digital signature, client auth]
        # O=system:nodes, CN=system:node:node-1
        request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIdk1JR1dBZ0VBTURReEZUQVRCZ05WQkFvTURITjVjM1JsYlRwdWIyUmxjekViTUJrR0ExVUVBd3dTYzNsegpkR1Z0T201dlpHVTZibTlrWlMweE1Ga3dFd1lIS29aSXpqMENBUVlJS29aSXpqMERBUWNEUWdBRXBTWHZiUUN3CktCVlltUjVKeUhESzJPNm5DakZtMy85d2w5bE1wakZhVzBqLzJVSC9DMTVzMXAvcTRPTTJkYXl4U2U5OFpkdUIKdG44M0gvbk1meG9WMTZBQU1Bb0dDQ3FHU000OUJBTUNBMGdBTUVVQ0lRQ2IxbzZGQWQ5NjhBZjN5MkZ6Qm5vUAprOXVnU0V1SWs4MmtpeTFvTUVtdjhRSWdBVjdrVEhUQ051czh3cFMra2RVOUw5MkNuWGZ1MXdmZHllTGh4cmF4ClkyYz0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
- create-as:
    node: node-1
    object:
      apiVersion: certificates.k8s.io/v1
      kind: CertificateSigningRequest
      metadata: {name: serving}
      spec:
        signerName: kubernetes.io/kubelet-serving
        usages: [digital signature, server auth]
        # The same subject, for node-1 and 192.0.2.1.
        request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlJQkdqQ0J3QUlCQURBME1SVXdFd1lEVlFRS0RBeHplWE4wWlcwNmJtOWtaWE14R3pBWkJnTlZCQU1NRW5ONQpjM1JsYlRwdWIyUmxPbTV2WkdVdE1UQlpNQk1HQnlxR1NNNDlBZ0VHQ0NxR1NNNDlBd0VIQTBJQUJCUWhSOXpCCnhxN1pnRklMbGpCUUFRVHFPNTF4YU5MT2dXa2U1MFQxWVJqRVpCUVhvTWlBSUEzdkc3aEczNFBrcnIvcVRJSmkKMW1yWFR2M3FIMi9Ka3BHZ0tqQW9CZ2txaGtpRzl3MEJDUTR4R3pBWk1CY0dBMVVkRVFRUU1BNkNCbTV2WkdVdApNWWNFd0FBQ0FUQUtCZ2dxaGtqT1BRUURBZ05KQURCR0FpRUFvZjdNbFZZVkxQQ2FLU3A5c3hzSTJmNWxwRmxiCkd6RnRJdGZOenhFeWk2Y0NJUURueWg5U2tZem52QU1objVoOTdaMjh5REdLNmF5cERHQXk1S0ozZjN1dWd3PT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
- expect: {of: certificatesigningrequests, count: 2, has: {status: {certificate: "*"}}}
- keep: {seconds: 3, expect: {of: certificatesigningrequests, count: 2}}
- jump-days: 1
- gone: certificatesigningrequests
