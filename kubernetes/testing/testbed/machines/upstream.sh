# shellcheck shell=bash disable=SC2154 # cluster.sh sets the variables
# Sourced after cluster.sh by the runs that compare a whole node with upstream's.

# start_upstream HOST: boots the host as a cluster of one node, from the programs in PROGRAMS. It has no DNS server, and no
# client has a rate limit. The administrator's kubeconfig is /etc/admin.conf.
start_upstream() {
  local host=$1 address=10.88.0.$1 config=--kubeconfig=/etc/admin.conf
  local unlimited=(--kube-api-qps=10000 --kube-api-burst=10000)
  prepare_kubelet_host "$host"
  hosts run "$host" openssl req -x509 -newkey rsa:2048 -nodes -keyout /etc/server.key -out /etc/server.crt \
    -subj /O=system:masters/CN=upstream -addext "subjectAltName=IP:$address" 2>/dev/null
  hosts run "$host" tee /etc/tokens >/dev/null <<<'admin,admin,1,system:masters'
  hosts run "$host" tee /etc/admin.conf >/dev/null <<END
apiVersion: v1
kind: Config
current-context: admin
contexts: [{name: admin, context: {cluster: upstream, user: admin}}]
clusters: [{name: upstream, cluster: {server: "https://$address:6443", certificate-authority: /etc/server.crt}}]
users: [{name: admin, user: {token: admin}}]
END
  hosts start "$host" etcd "$programs/etcd" --data-dir=/var/lib/etcd/data
  hosts start "$host" apiserver "$programs/kube-apiserver" --etcd-servers=http://127.0.0.1:2379 --advertise-address="$address" \
    --tls-cert-file=/etc/server.crt --tls-private-key-file=/etc/server.key --token-auth-file=/etc/tokens \
    --authorization-mode=Node,RBAC --service-cluster-ip-range=10.90.0.0/16 --service-account-issuer=https://upstream.test \
    --service-account-key-file=/etc/server.key --service-account-signing-key-file=/etc/server.key \
    --kubelet-client-certificate=/etc/server.crt --kubelet-client-key=/etc/server.key
  # kube-apiserver does not announce that it is ready.
  hosts run "$host" timeout 120 sh -c 'until "$@" get --raw /readyz; do sleep 1; done' sh "$programs/kubectl" "$config" >/dev/null 2>&1 ||
    fail "kube-apiserver is not ready: $(tail -n 5 "$(hosts log "$host" apiserver)")"
  hosts start "$host" controllers "$programs/kube-controller-manager" "$config" "${unlimited[@]}" \
    --flex-volume-plugin-dir=/var/lib/kubelet/volume-plugins
  hosts start "$host" scheduler "$programs/kube-scheduler" "$config" "${unlimited[@]}"
  hosts start "$host" kubelet "$programs/kubelet" "$config" --config=/etc/kubelet.yaml --node-ip="$address" \
    --client-ca-file=/etc/server.crt --cluster-dns=10.90.0.10
  hosts start "$host" proxy "$programs/kube-proxy" "$config" --proxy-mode=nftables --conntrack-max-per-core=0
  hosts run "$host" "$programs/kubectl" "$config" wait --timeout 2m --for=create "node/h$host" >/dev/null
  hosts run "$host" "$programs/kubectl" "$config" wait --timeout 2m --for=condition=Ready "node/h$host" >/dev/null
}
