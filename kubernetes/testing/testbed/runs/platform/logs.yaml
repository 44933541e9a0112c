# rsyslog on every node reads the containers' logs, asks the API for their pods, and sends JSON lines to a receiver.
apiVersion: v1
kind: Namespace
metadata: {name: logs}
---
apiVersion: v1
kind: ServiceAccount
metadata: {namespace: logs, name: shipper}
---
# rsyslog reads its token only once, so it needs one that does not expire.
apiVersion: v1
kind: Secret
metadata: {namespace: logs, name: shipper, annotations: {kubernetes.io/service-account.name: shipper}}
type: kubernetes.io/service-account-token
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: log-shipper}
rules: [{apiGroups: [""], resources: [pods, namespaces], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: log-shipper}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: log-shipper}
subjects: [{kind: ServiceAccount, namespace: logs, name: shipper}]
---
apiVersion: v1
kind: ConfigMap
metadata: {namespace: logs, name: rsyslog}
data:
  shipper.conf: |
    global(workDirectory="/state" maxMessageSize="64k")
    # With inotify, rsyslog keeps the logs of deleted pods open.
    module(load="imfile" mode="polling" pollingInterval="2")
    module(load="mmnormalize")
    module(load="mmkubernetes" de_dot="off" cacheexpireinterval="300" cacheentryttl="300"
      tls.cacert="/account/ca.crt" tokenfile="/account/token")
    template(name="json" type="string" string="%$!%\n")
    input(type="imfile" file="/var/log/containers/*.log" tag="kubernetes" addMetadata="on" ruleset="pods")
    ruleset(name="pods") {
      action(type="mmnormalize" rule=["rule=:%time:word% %stream:word% %part:word% %message:rest%"])
      action(type="mmkubernetes")
      action(type="omfwd" target="receiver" port="5140" protocol="tcp" template="json"
        action.resumeRetryCount="-1" action.resumeInterval="2")
    }
  receiver.conf: |
    global(maxMessageSize="128k" net.enableDNS="off")
    module(load="imtcp")
    input(type="imtcp" port="5140")
    template(name="raw" type="string" string="%rawmsg%\n")
    $outchannel bounded,/data/2.json,4000000,/config/rotate
    if $inputname == "imtcp" then :omfile:$bounded;raw
  rotate: |
    #!/bin/sh
    mv /data/2.json /data/1.json
---
apiVersion: v1
kind: Service
metadata: {namespace: logs, name: receiver}
spec: {selector: {app: receiver}, ports: [{port: 5140}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: logs, name: receiver}
spec:
  selector: {matchLabels: {app: receiver}}
  template:
    metadata: {labels: {app: receiver}}
    spec:
      volumes: [{name: config, configMap: {name: rsyslog, defaultMode: 0755}}, {name: data, emptyDir: {}}]
      containers:
        - name: receiver
          image: rsyslog:test
          args: [-f, /config/receiver.conf]
          readinessProbe: {tcpSocket: {port: 5140}}
          volumeMounts: [{name: config, mountPath: /config}, {name: data, mountPath: /data}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {namespace: logs, name: shipper}
spec:
  selector: {matchLabels: {app: shipper}}
  template:
    metadata: {labels: {app: shipper}}
    spec:
      serviceAccountName: shipper
      tolerations: [{operator: Exists}]
      volumes:
        - {name: config, configMap: {name: rsyslog}}
        - {name: logs, hostPath: {path: /var/log}}
        - {name: state, emptyDir: {}}
        - {name: account, secret: {secretName: shipper, items: [{key: token, path: token}, {key: ca.crt, path: ca.crt}]}}
      containers:
        - name: shipper
          image: rsyslog:test
          args: [-f, /config/shipper.conf]
          volumeMounts:
            - {name: config, mountPath: /config}
            - {name: logs, mountPath: /var/log, readOnly: true}
            - {name: state, mountPath: /state}
            - {name: account, mountPath: /account}
