imageRegistry: example.com
imageNamespace: test
image: {tag: test}
webhook: {image: {tag: test}}
cainjector: {image: {tag: test}}
acmesolver: {image: {tag: test}}
startupapicheck: {enabled: false}
crds: {enabled: true}
extraArgs: [--enable-gateway-api, "--acme-http01-solver-nameservers=10.88.0.4:8053"]
