//! kube-proxy's flags. Most have no default here, because `command` first converts them to a configuration document.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use flags::Flag;

flags::declare! {
    /// The flags of kube-proxy, with their help texts.
    pub const FLAG_DECLARATIONS = {
        /// Selects the address family of the health and metrics servers.
        pub BIND_ADDRESS: Option<IpAddr> = "bind-address";
        /// Exit if the health or metrics address cannot be bound.
        pub BIND_ADDRESS_HARD_FAIL: Option<bool> = "bind-address-hard-fail";
        /// Remove the rules of this proxy and of kube-proxy, and exit.
        pub CLEANUP: Option<bool> = "cleanup";
        /// The cluster's pod CIDRs, separated by commas. Traffic to cluster IPs from elsewhere is masqueraded.
        pub CLUSTER_CIDR: Option<String> = "cluster-cidr";
        /// A KubeProxyConfiguration file. It replaces the flags that have a field in it.
        pub CONFIG: Option<PathBuf> = "config";
        /// Conntrack entries for each CPU (default 32768). 0 leaves the table's size as it is.
        pub CONNTRACK_MAX_PER_CORE: Option<u32> = "conntrack-max-per-core";
        /// The minimum number of conntrack entries (default 131072).
        pub CONNTRACK_MIN: Option<u32> = "conntrack-min";
        /// Accept TCP packets that are outside the window.
        pub CONNTRACK_TCP_BE_LIBERAL: Option<bool> = "conntrack-tcp-be-liberal";
        /// The conntrack timeout of TCP connections in CLOSE_WAIT. 0 leaves it as it is.
        pub CONNTRACK_TCP_TIMEOUT_CLOSE_WAIT: Option<Duration> = "conntrack-tcp-timeout-close-wait";
        /// The conntrack timeout of idle TCP connections. 0 leaves it as it is.
        pub CONNTRACK_TCP_TIMEOUT_ESTABLISHED: Option<Duration> = "conntrack-tcp-timeout-established";
        /// The conntrack timeout of UDP flows without a reply. 0 leaves it as it is.
        pub CONNTRACK_UDP_TIMEOUT: Option<Duration> = "conntrack-udp-timeout";
        /// The conntrack timeout of UDP flows with replies. 0 leaves it as it is.
        pub CONNTRACK_UDP_TIMEOUT_STREAM: Option<Duration> = "conntrack-udp-timeout-stream";
        /// How traffic from pods is recognized. Only ClusterCIDR has an effect.
        pub DETECT_LOCAL_MODE: Option<String> = "detect-local-mode";
        /// The address of /healthz and /livez (default 0.0.0.0:10256). Empty turns them off.
        pub HEALTHZ_BIND_ADDRESS: Option<String> = "healthz-bind-address";
        /// The port of /healthz and /livez, if their address has none. 0 turns them off.
        pub HEALTHZ_PORT: Option<u16> = "healthz-port";
        /// The Node's name, if it is not the host name.
        pub HOSTNAME_OVERRIDE: Option<String> = "hostname-override";
        /// Apply the conntrack settings, and exit.
        pub INIT_ONLY: Option<bool> = "init-only";
        /// The minimum time between two syncs in the mode iptables.
        pub IPTABLES_MIN_SYNC_PERIOD: Option<Duration> = "iptables-min-sync-period";
        /// The minimum time between two syncs in the mode ipvs.
        pub IPVS_MIN_SYNC_PERIOD: Option<Duration> = "ipvs-min-sync-period";
        /// The kubeconfig with the API server's address and the credentials.
        pub KUBECONFIG: Option<PathBuf> = "kubeconfig";
        /// Masquerade all traffic to cluster IPs.
        pub MASQUERADE_ALL: Option<bool> = "masquerade-all";
        /// The API server's address. It overrides the kubeconfig's.
        pub MASTER: Option<String> = "master";
        /// The address of /metrics (default 127.0.0.1:10249). Empty turns it off.
        pub METRICS_BIND_ADDRESS: Option<String> = "metrics-bind-address";
        /// The port of /metrics, if its address has none. 0 turns it off.
        pub METRICS_PORT: Option<u16> = "metrics-port";
        /// The CIDRs of the addresses that serve node ports, or "primary" for the Node's InternalIPs.
        pub NODEPORT_ADDRESSES: Vec<String> = "nodeport-addresses";
        /// The process's OOM score adjustment, from -1000 to 1000 (default -999).
        pub OOM_SCORE_ADJ: Option<i32> = "oom-score-adj";
        /// iptables, ipvs or nftables. Every mode uses nftables, but has kube-proxy's defaults for that mode.
        pub PROXY_MODE: Option<String> = "proxy-mode";
        /// Not supported: using it is an error.
        pub WRITE_CONFIG_TO: Option<String> = "write-config-to";
    }
    without_effect = [
        Flag::value("config-sync-period"),
        Flag::list("feature-gates"),
        Flag::switch("iptables-localhost-nodeports"),
        Flag::value("iptables-masquerade-bit"),
        Flag::value("iptables-sync-period"),
        Flag::list("ipvs-exclude-cidrs"),
        Flag::value("ipvs-scheduler"),
        Flag::switch("ipvs-strict-arp"),
        Flag::value("ipvs-sync-period"),
        Flag::value("ipvs-tcp-timeout"),
        Flag::value("ipvs-tcpfin-timeout"),
        Flag::value("ipvs-udp-timeout"),
        Flag::value("kube-api-burst"),
        Flag::value("kube-api-content-type"),
        Flag::value("kube-api-qps"),
        Flag::value("log-flush-frequency"),
        Flag::value("log-json-info-buffer-size"),
        Flag::switch("log-json-split-stream"),
        Flag::value("log-text-info-buffer-size"),
        Flag::switch("log-text-split-stream"),
        Flag::value("logging-format"),
        Flag::value("pod-bridge-interface"),
        Flag::value("pod-interface-name-prefix"),
        Flag::switch("profiling"),
        Flag::value("show-hidden-metrics-for-version"),
        Flag::value("v"),
        Flag::value("vmodule"),
    ]
}

/// The flags of kube-proxy, for [`flags::Flags::read`].
pub const FLAGS: &[Flag] = &flags::untyped::<{ FLAG_DECLARATIONS.len() }>(FLAG_DECLARATIONS);
