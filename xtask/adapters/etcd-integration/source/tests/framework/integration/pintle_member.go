// This file makes each member of a test's cluster a process of $PINTLE. The framework keeps its listeners, and their
// connections are forwarded to sockets of the process.

package integration

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"strings"
	"sync"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
)

// keepAliveFlags has the flags of each data directory for which a Member has only opaque options of gRPC.
var keepAliveFlags sync.Map

func MustNewMember(t testutil.TB, config MemberConfig) *Member {
	m := upstreamMustNewMember(t, config)
	// Processes on a small machine miss upstream's election timeout of 100 ms. Two tests sleep for a few of those.
	if t.Name() != "TestKVPutWithRequireLeader" && t.Name() != "TestWatchWithRequireLeader" {
		m.TickMs = 50
	}
	// No ordinary election may pass for the handover, for which the test waits stopLimit and 2 s at most.
	if t.Name() == "TestMoveLeader" {
		m.ElectionTicks = 2 * int(stopLimit.Milliseconds()) / int(m.TickMs)
	}
	var flags flagList
	flags.addUnlessZero("grpc-keepalive-min-time", config.GRPCKeepAliveMinTime)
	flags.addUnlessZero("grpc-keepalive-interval", config.GRPCKeepAliveInterval)
	flags.addUnlessZero("grpc-keepalive-timeout", config.GRPCKeepAliveTimeout)
	keepAliveFlags.Store(m.DataDir, flags)
	return m
}

func (m *Member) Launch() error {
	process := newProcess(m.ServerConfig)
	m.Server = process
	for _, listener := range m.PeerListeners {
		m.ServerClosers = append(m.ServerClosers, process.forward(listener, peerSocket))
	}
	for _, listener := range m.ClientListeners {
		m.ServerClosers = append(m.ServerClosers, process.forward(listener, clientSocket))
	}
	if m.GRPCListener != nil {
		m.ServerClosers = append(m.ServerClosers, process.forward(m.GRPCListener, clientSocket))
	}
	err := process.start(m.flags(process))
	if err == nil && m.GRPCURL != "" && m.Client == nil {
		m.Client, err = NewClientV3(m)
	}
	return err
}

func (m *Member) Pause() { m.Server.setCut(everyPeer, true) }

func (m *Member) Resume() { m.Server.setCut(everyPeer, false) }

func (m *Member) flags(process *Process) flagList {
	var flags flagList
	if extra, isKnown := keepAliveFlags.Load(m.DataDir); isKnown {
		flags = append(flags, extra.(flagList)...)
	}
	// No test cuts the power, and a killed process loses nothing that it has written.
	flags.add("unsafe-no-fsync", true)
	flags.add("name", m.Name)
	flags.add("data-dir", m.DataDir)
	flags.add("listen-peer-urls", SchemeFromTLSInfo(m.PeerTLSInfo)+"://"+process.socket(peerSocket))
	flags.add("listen-client-urls", SchemeFromTLSInfo(m.ClientTLSInfo)+"://"+process.socket(clientSocket)+",unix://"+process.socket(controlSocket))
	flags.add("initial-advertise-peer-urls", m.PeerURLs)
	flags.add("advertise-client-urls", m.ClientURLs)
	flags.add("initial-cluster", m.InitialPeerURLsMap)
	flags.add("initial-cluster-token", m.InitialClusterToken)
	flags.add("initial-cluster-state", map[bool]string{true: "new", false: "existing"}[m.NewCluster])
	flags.add("force-new-cluster", m.ForceNewCluster)
	flags.add("heartbeat-interval", m.TickMs)
	flags.add("election-timeout", int(m.TickMs)*m.ElectionTicks)
	flags.add("strict-reconfig-check", m.StrictReconfigCheck)
	flags.add("max-learners", m.MaxLearners)
	flags.add("max-txn-ops", m.MaxTxnOps)
	flags.add("max-request-bytes", m.MaxRequestBytes)
	flags.add("quota-backend-bytes", m.QuotaBackendBytes)
	flags.add("snapshot-count", m.SnapshotCount)
	flags.add("auth-token", m.AuthToken)
	flags.add("bcrypt-cost", m.BcryptCost)
	flags.addUnlessZero("feature-gates", m.ServerFeatureGate)
	// Some tests set the interval in a variable of etcd's server.
	flags.add("watch-progress-notify-interval", cmp.Or(m.WatchProgressNotifyInterval, v3rpc.GetProgressReportInterval()))
	flags.addUnlessZero("corrupt-check-time", m.CorruptCheckTime)
	flags.addUnlessZero("metrics", m.Metrics)
	flags.addTLS("", m.ClientTLSInfo)
	flags.addTLS("peer-", m.PeerTLSInfo)
	return flags
}

type flagList []string

func (flags *flagList) add(name string, value any) {
	*flags = append(*flags, fmt.Sprintf("--%s=%v", name, value))
}

func (flags *flagList) addUnlessZero(name string, value any) {
	if text := fmt.Sprint(value); text != "" && text != "0s" {
		flags.add(name, text)
	}
}

func (flags *flagList) addTLS(prefix string, info *transport.TLSInfo) {
	if info == nil {
		return
	}
	flags.add(prefix+"client-cert-auth", info.ClientCertAuth)
	flags.addUnlessZero(prefix+"cert-file", info.CertFile)
	flags.addUnlessZero(prefix+"key-file", info.KeyFile)
	flags.addUnlessZero(prefix+"client-cert-file", info.ClientCertFile)
	flags.addUnlessZero(prefix+"client-key-file", info.ClientKeyFile)
	flags.addUnlessZero(prefix+"trusted-ca-file", info.TrustedCAFile)
	if prefix == "" {
		flags.addUnlessZero("cipher-suites", strings.Join(cipherSuiteNames(info.CipherSuites), ","))
		flags.addUnlessZero("tls-min-version", versionNames[info.MinVersion])
		flags.addUnlessZero("tls-max-version", versionNames[info.MaxVersion])
	}
}

var versionNames = map[uint16]string{tls.VersionTLS12: "TLS1.2", tls.VersionTLS13: "TLS1.3"}

func cipherSuiteNames(ids []uint16) (names []string) {
	for _, id := range ids {
		names = append(names, tls.CipherSuiteName(id))
	}
	return names
}
