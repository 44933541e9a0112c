# The API server's CA is the only bundle of its signer, and a pod's request for a certificate is deleted when it is old.
controllers:
- kube-apiserver-serving-clustertrustbundle-publisher-controller
- podcertificaterequest-cleaner-controller
steps:
- expect: &published
    of: clustertrustbundles
    count: 1
    has: {metadata: {labels: null}, spec: {signerName: kubernetes.io/kube-apiserver-serving}}
- remember: {name: name, value: "${clustertrustbundles#/metadata/name}"}
- create:
    apiVersion: certificates.k8s.io/v1
    kind: ClusterTrustBundle
    metadata: {name: "kubernetes.io:kube-apiserver-serving:earlier", labels: {age: old}}
    spec:
      signerName: kubernetes.io/kube-apiserver-serving
      trustBundle: "${clustertrustbundles#/spec/trustBundle}"
- gone: clustertrustbundles?age=old
- patch:
    of: clustertrustbundles
    with: {spec: {trustBundle: "edited\n${clustertrustbundles#/spec/trustBundle}"}}
- expect: {of: clustertrustbundles, has: {spec: {trustBundle: "${configmaps/kube-root-ca.crt#/data/ca.crt}"}}}
- delete: {of: clustertrustbundles}
- expect: *published
- check: {of: "clustertrustbundles/${name}"}
- create:
    apiVersion: certificates.k8s.io/v1
    kind: PodCertificateRequest
    metadata: {name: request}
    spec:
      signerName: example.com/signer
      podName: web
      podUID: web
      serviceAccountName: default
      serviceAccountUID: default
      nodeName: node-1
      nodeUID: node-1
      stubPKCS10Request: MH8wMwIBADAAMCowBQYDK2VwAyEAboKenwt+jG3lzc+F+ukEBgGxrE5sdHSSOHqmWDwMMXegADAFBgMrZXADQQBAT1iIgogPk7yaASHHOQPSyQB9355pLr4wBg4qeGFDpWGuH5xZXw3cvyuD9SW3dM4ikD0Xv/buEJczz+RUPt4E
- keep: {seconds: 3, expect: {of: podcertificaterequests, count: 1}}
- jump-days: 1
- gone: podcertificaterequests
