# The part of script/long-run kubectl that runs in its network, mount and PID namespaces. The arguments are SOURCE, the directory
# of the logs, and NAME=FILE for each program. Progress goes to descriptor 3.
# shellcheck shell=bash source=/dev/null
# shellcheck disable=SC2218,SC2030,SC2031 # `set` is replaced late, and each suite has its own variables.
set -euo pipefail
[ $$ = 1 ] || { echo "run script/long-run kubectl instead" >&2; exit 2; }

# The suites write into their source tree, and to fixed names in /tmp.
mount -t tmpfs tmpfs /run
mkdir /run/{bin,home,out,source,upper,work}
mount -t overlay overlay -o "lowerdir=$1,upperdir=/run/upper,workdir=/run/work" /run/source
mount --bind "$2" /run/out
for program in "${@:3}"; do
  touch "/run/bin/${program%%=*}"
  mount --bind "${program#*=}" "/run/bin/${program%%=*}"
done
mount -t tmpfs tmpfs /tmp
mount -t tmpfs tmpfs /var/tmp
cd /run/source
export PATH=/run/bin:$PATH HOME=/run/home KUBE_TEMP=/run/home CONTEXT=test ALLOW_SKEW=1 SUPPORTED_RESOURCES='*'

# One suite downloads a file of the source tree from GitHub, so a local server stands in.
github=raw.githubusercontent.com
ip link set lo up
echo "127.0.0.1 localhost example.com $github" >/run/hosts
echo 'hosts: files' >/run/nsswitch.conf
for file in hosts nsswitch.conf; do mount --bind /run/$file /etc/$file; done
export SSL_CERT_FILE=/run/github.crt
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=$github -addext subjectAltName=DNS:$github -keyout /run/key -out $SSL_CERT_FILE
mkdir -p /run/www/kubernetes/kubernetes
ln -s /run/source /run/www/kubernetes/kubernetes/master
env -C /run/www openssl s_server -quiet -WWW -accept 127.0.0.1:443 -key /run/key -cert $SSL_CERT_FILE &

tput() { :; } # No colours in the logs.
. hack/lib/init.sh
. hack/lib/test.sh
export THIS_PLATFORM_BIN=/run/bin
. test/cmd/legacy-script.sh

start() {
  local program=("kube-$1")
  [ ! -e /run/bin/rudder ] || program=(rudder "$1")
  "${program[@]}" "${@:2}" >"/run/out/$1.log" 2>&1 &
}
await() { curl -fsk --retry 120 --retry-delay 1 --retry-all-errors -H 'Authorization: Bearer admin-token' "$1"; }

kubectl config set-cluster local --server https://127.0.0.1:6443 --insecure-skip-tls-verify
kubectl config set-credentials test-admin --token admin-token
kubectl config set-context $CONTEXT --cluster local --user test-admin
kubectl config use-context $CONTEXT
cp ~/.kube/config /run/controllers.conf

# The suites expect these credentials and plugins, and one node without a kubelet or a scheduler.
ca=hack/testdata/ca/ca
ip address add 10.88.0.1/32 dev lo
etcd --data-dir /run/etcd >/run/out/etcd.log 2>&1 &
await http://127.0.0.1:2379/health
start apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.88.0.1 --cert-dir /tmp \
  --service-cluster-ip-range 10.0.0.0/24 --authorization-mode RBAC,AlwaysAllow \
  --client-ca-file $ca.crt --token-auth-file hack/testdata/auth-tokens.csv \
  --service-account-issuer https://kubernetes.default.svc --service-account-{,signing-}key-file=/run/key \
  --disable-admission-plugins "$(sed -n 's/^ *DISABLE_ADMISSION_PLUGINS="\(.*\)"/\1/p' hack/make-rules/test-cmd.sh)"
await https://127.0.0.1:6443/readyz
start controller-manager --kubeconfig /run/controllers.conf --cluster-signing-cert-file $ca.crt --cluster-signing-key-file $ca.key
kubectl wait --for create serviceaccount/default --timeout 2m
. <(sed -n '/^function create_node/,/^__EOF__/p' hack/make-rules/test-cmd.sh; echo '}')
create_node

# Records the innermost line of a suite in the call stack. As with errexit, a subshell counts only by its status.
note_failure() {
  [[ $BASHPID = "$suite_pid" ]] || return 0
  local frame place
  for ((frame = 1; frame < ${#FUNCNAME[@]}; frame++)); do
    [[ ${FUNCNAME[frame]} = run* ]] || continue
    place=${BASH_SOURCE[frame]##*/}:${BASH_LINENO[frame - 1]}
    echo "FAILED $place"
    printf '%s\t%s\n' "$suite_name" "$place" >>/run/out/failures.tsv
    return 0
  done
}

# Replaces upstream's runner of one suite.
record_command() {
  [[ -z $SUITES || " $SUITES " = *" $1 "* ]] || return 0
  echo "$1" >&3
  (
    suite_name=$1 suite_pid=$BASHPID
    trap 'printf "%s\t%s:aborted\n" "$suite_name" "$suite_name" >>/run/out/failures.tsv' EXIT
    "$1"
    trap - EXIT
  ) >"/run/out/$1.log" 2>&1 3>&-
  return 0
}

# A suite ends at its first failure, through errexit or `exit 1`. Here both record the line, and the suite goes on.
builtin set +eu -o errtrace
set() {
  case $* in
    '-o errexit' | -e*) errexit=on ;;
    '+o errexit' | +e*) errexit=off ;;
    ?'o nounset') ;;
    *) builtin set "$@" ;;
  esac
}
exit() {
  [[ $BASHPID = "$suite_pid" ]] || builtin exit "$@"
  note_failure
}
suite_name=runTests suite_pid=$BASHPID errexit=on
trap '[ $errexit = off ] || note_failure' ERR
runTests
