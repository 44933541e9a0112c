# Unlike the released images, the test's name no user, so the pods do.
imageRegistry: example.com
imageNamespace: test
image: {tag: test}
securityContext: {runAsUser: 1000}
webhook: {image: {tag: test}, securityContext: {runAsUser: 1000}}
cainjector: {image: {tag: test}, securityContext: {runAsUser: 1000}}
acmesolver: {image: {tag: test}}
startupapicheck: {enabled: false}
crds: {enabled: true}
extraArgs:
  - --enable-gateway-api
  - --acme-http01-solver-nameservers=10.88.0.4:8053
  - --acme-http01-solver-run-as-non-root=false
