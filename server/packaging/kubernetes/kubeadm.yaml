# What kubeadm needs to put a control plane on a Pintle cluster: kubeadm init --config kubeadm.yaml
# docs/pintle/operations.md has the steps before.
# kubeadm before 1.31 knows v1beta3, with the same fields here.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
# With several control planes: the address of what is before them.
controlPlaneEndpoint: "10.0.0.10:6443"
etcd:
  external:
    endpoints:
      - https://10.0.0.1:2379
      - https://10.0.0.2:2379
      - https://10.0.0.3:2379
    caFile: /etc/kubernetes/pki/etcd/ca.crt
    certFile: /etc/kubernetes/pki/apiserver-etcd-client.crt
    keyFile: /etc/kubernetes/pki/apiserver-etcd-client.key
