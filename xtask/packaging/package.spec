# The RPM of pintle or rudder. xtask/packaging/pack defines the macros that begin with pack_.
Name: %{pack_name}
Version: %{pack_version}
Release: %{pack_release}
Summary: %{pack_summary}
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= %{pack_glibc}
Requires(post): coreutils
%if "%{name}" == "rudder"
# The second names are SUSE's.
Requires: nftables, iptables, kmod, (iproute or iproute2)
# Weak, because RHEL's own repositories have no containerd, and a node may run another runtime.
Recommends: containerd, runc, (containernetworking-plugins or cni-plugins), e2fsprogs, drbd-utils
%else
Requires(post): (shadow-utils or shadow)
%endif

# The files are packed as they are, in formats that RHEL 8's rpm reads.
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_filedigest_algorithm 8

%description
%(cat "%{_topdir}/description")

%install
cp -al "%{pack_root}/usr" "%{buildroot}/"

%post
# A failed start does not fail the installation, as on Debian. The hook names the cause.
if [ "$1" = 1 ]; then event=installed; else event=upgraded; fi
sh /usr/share/%{name}/service-hook $event || :

%preun
# In an upgrade the old package's scriptlets run last, with 1 as the argument.
if [ "$1" = 0 ] && [ -e /usr/share/%{name}/service-hook ]; then sh /usr/share/%{name}/service-hook removing; fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi

%files -f %{_topdir}/files
