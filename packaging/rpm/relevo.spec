# packaging/steps/rpm.sh assembles the files, and defines package_version and pythons (the supported interpreters, newest first).
# The build runs on Debian, which lacks Fedora's macros, so the paths and the systemd scriptlets are written out.

# Package the files unchanged, and record nothing about the build host.
%global __os_install_post %{nil}
%global _build_id_links none
%global _buildhost reproducible
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
%global _binary_payload w2.xzdio
# A host in FIPS mode requires SHA-256 digests.
%global _binary_filedigest_algorithm 8

# The default Python of RHEL 8 and 9 is too old, so the package uses the newest supported one that is installed.
%global configure_package %{expand:
for python in %{pythons}; do
    [ -x /usr/bin/$python ] || continue
    ln -sfn /usr/bin/$python /usr/lib/relevo/bin/python3
    /usr/lib/relevo/after-install systemctl
    break
done}

Name:           relevo
Version:        %{package_version}
Release:        1
Summary:        High-availability load balancer that reads keepalived.conf
# Relevo is under Apache-2.0. The other licences are those of the bundled libraries.
License:        Apache-2.0 AND BSD-3-Clause AND ISC AND MIT AND MIT-0 AND PSF-2.0

# The automatic dependencies would export the private libraries, and miss those that ctypes loads.
AutoReqProv:    no
Requires:       (%(echo %{pythons} | sed 's/ / or /g'))
Requires:       glibc >= 2.28, libgcc, libseccomp, pcre2
Requires:       coreutils, findutils, systemd
Requires(post,preun,postun): coreutils, findutils, systemd
# RHEL 8 has an older libbpf, and only the eBPF programs need it.
Recommends:     libbpf.so.1()(64bit)
Recommends:     nftables
%include %{_topdir}/bundled

%description
Nodes share virtual IPs with VRRP. The master balances TCP and UDP connections
across real servers, health-checks them, and sends alerts. Relevo forwards
with the kernel's IPVS, with its own eBPF data plane, or as a proxy, and
interoperates with keepalived peers.

%install
mkdir -p %{buildroot}/etc/keepalived %{buildroot}/etc/sysconfig
touch %{buildroot}/etc/keepalived/keepalived.conf %{buildroot}/etc/sysconfig/keepalived
cp -a %{_topdir}/tree/usr %{buildroot}/
ln -s ../../../bin/python3 %{buildroot}/usr/lib/relevo/bin/python3

%post
systemd-sysusers relevo.conf || :
if [ $1 -eq 1 ]; then
    systemctl --no-reload preset relevo.service relevo-keepalived.service || :
fi

# This scriptlet runs after rpm has removed the files of the previous version.
%posttrans
%{configure_package}

%triggerpostun -- python3 %{pythons}
[ ! -e /usr/lib/relevo/bin/python3 ] || exit 0
%{configure_package}

%preun
if [ $1 -eq 0 ]; then
    /usr/lib/relevo/before-removal systemctl
fi
find /usr/lib/relevo -name __pycache__ -prune -exec rm -rf {} + || :

%postun
if [ $1 -eq 0 ]; then
    rm -rf /sys/fs/bpf/relevo
    [ ! -d /run/systemd/system ] || systemctl daemon-reload || :
fi

%files
%license /usr/share/licenses/relevo
%doc /usr/share/doc/relevo
# The keepalived package also owns these files. As ghosts, they do not conflict with it, and they remain when either is removed.
%dir /etc/keepalived
%ghost %config(noreplace) %verify(not mode user group) /etc/keepalived/keepalived.conf
%ghost %config(noreplace) %verify(not mode user group) /etc/sysconfig/keepalived
%dir /usr/lib/relevo
%dir /usr/lib/relevo/bin
%ghost /usr/lib/relevo/bin/python3
/usr/lib/relevo/after-install
/usr/lib/relevo/before-removal
/usr/lib/relevo/bin/python
/usr/lib/relevo/bin/relevo*
/usr/lib/relevo/lib
/usr/lib/relevo/pyvenv.cfg
/usr/lib/systemd/system/relevo*.service
/usr/lib/sysusers.d/relevo.conf
/usr/sbin/relevo*
/usr/share/bash-completion/completions/relevo
/usr/share/dbus-1/system.d/relevo.conf
/usr/share/fish/vendor_completions.d/relevo.fish
/usr/share/man/man*/relevo*
/usr/share/zsh/site-functions/_relevo
