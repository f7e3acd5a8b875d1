"""Installs and reads one daemon's source NAT rules: in nftables or, if the kernel has no NAT there, in legacy iptables."""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Sequence
from typing import Final

from relevo.firewall import iptables
from relevo.host import running_kernel
from relevo.host.network.netlink import NETFILTER, commit_nftables, request_once
from relevo.wire.firewall import nftables_snat, xtables_snat
from relevo.wire.firewall.snat_rule import SOURCE_PORTS, SnatRule

_UNSUPPORTED: Final = frozenset((errno.EPROTONOSUPPORT, errno.EOPNOTSUPP, errno.EAFNOSUPPORT, errno.ENOENT, errno.EINVAL))
"""The errors of a kernel without nfnetlink, without nftables, or without one of its families, chain types and expressions."""
_LEGACY_MODULES: Final = {4: "iptable_nat", 6: "ip6table_nat"}


class SnatRules:
    """The rules with one name, for one IP version. ``None`` stands for no trace of them. Failures raise ``OSError``."""

    def __init__(self, name: str, version: int) -> None:
        self._name = name
        self._version = version
        self._is_legacy = False
        self._lock = iptables.XtablesLock()

    def prepare(self, *, is_needed: bool) -> None:
        """Do the steps that need root. Unless rules are needed, this loads no kernel module."""
        with contextlib.closing(iptables.LegacyIptables()) as legacy, contextlib.suppress(OSError):
            if self._version in legacy.versions_with("nat"):
                self._lock.open()
                self._is_legacy = self._read_legacy() is not None
            elif is_needed and not self._has_nftables():
                running_kernel.load_module(_LEGACY_MODULES[self._version])  # ``replace`` reports a failure
                self._lock.open()

    def read(self) -> list[SnatRule] | None:
        if self._is_legacy:
            return self._read_legacy()
        try:
            return nftables_snat.read_rules(request_once(NETFILTER, nftables_snat.list_rules, self._version, self._name))
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        return None

    def replace(self, rules: Sequence[SnatRule] | None, udp_timeout_s: int = 0, source_ports: range = SOURCE_PORTS) -> None:
        """Replace the rules atomically. The timeout of their UDP flows needs nftables and CONFIG_NF_CONNTRACK_TIMEOUT."""
        if self._is_legacy:
            self._replace_legacy(rules, source_ports)
            return
        try:
            commit_nftables(nftables_snat.replace(self._version, self._name, rules, udp_timeout_s, source_ports))
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
            if udp_timeout_s:
                self.replace(rules, source_ports=source_ports)
                return
            if self.read() is not None:  # the rules are never in both firewalls
                raise
            self._fall_back(rules, source_ports, error)

    def close(self) -> None:
        self._lock.close()

    def _has_nftables(self) -> bool:
        name = f"{self._name}_probe"
        try:
            commit_nftables(nftables_snat.replace(self._version, name, []) + nftables_snat.replace(self._version, name, None))
        except OSError:
            return False
        return True

    def _fall_back(self, rules: Sequence[SnatRule] | None, source_ports: range, cause: OSError) -> None:
        try:
            self._replace_legacy(rules, source_ports)
        except OSError as error:
            module = _LEGACY_MODULES[self._version]
            raise OSError(error.errno, f"nftables: {cause.strerror}; module {module}: {error.strerror}") from error
        self._is_legacy = True

    def _read_legacy(self) -> list[SnatRule] | None:
        return xtables_snat.read_rules(iptables.read_table(self._version, "nat"), self._name)

    def _replace_legacy(self, rules: Sequence[SnatRule] | None, source_ports: range) -> None:
        with self._lock.held():
            table = iptables.read_table(self._version, "nat")
            iptables.replace_table(table, xtables_snat.with_rules(table, self._name, rules, source_ports))
