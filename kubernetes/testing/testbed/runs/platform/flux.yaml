apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata: {name: site, namespace: shop}
spec: {url: "http://10.88.0.5:8080/cgi-bin/git/site", ref: {branch: main}, interval: 15s}
---
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: site, namespace: shop}
spec:
  interval: 5m
  driftDetection: {mode: enabled}
  chart:
    spec: {chart: chart, reconcileStrategy: Revision, sourceRef: {kind: GitRepository, name: site}}
