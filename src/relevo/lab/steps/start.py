"""The first drill steps: start the cluster, and check the VIPs and the virtual server table on the master."""

from __future__ import annotations

from relevo.compat.ipvsadm.program import listing_of
from relevo.lab.namespaces import netlink
from relevo.lab.steps.context import DetailedResult, Step, StepFailed, Steps
from relevo.lab.topology import Host
from relevo.model import Endpoint
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.backup_readiness import vips_of


class StartSteps(Steps):
    def steps(self) -> list[Step]:
        steps = [Step("start the servers and the nodes", self.start_cluster)]
        if self.expectations.instances():
            steps.append(Step("check that only the master has the VIP", self.check_vips))
        if self.expectations.services:
            steps.append(Step("check the virtual server table (ipvsadm -L -n)", self.check_table))
        return steps

    def start_cluster(self) -> str:
        """Start all hosts; wait until one director is master of all instances and every health check has run."""
        directors, preferred = self.expectations.directors, self.expectations.preferred_master
        self.cluster.start_servers()
        # Start the preferred master first. Otherwise another node would become master briefly and send an email.
        for director in sorted(directors, key=lambda director: director is not preferred):
            self.cluster.start_director(director)
        took_s = self.context.wait("a node is master", self.context.master, self.expectations.takeover_bound_s())
        for director in directors:
            self.expected_mail.start(director, as_master=director is preferred)
        self.context.await_first_checks()

        measured = f"{len(self.cluster.topology.servers)} servers, {len(directors)} nodes"
        if plane := self.cluster.snapshot(self.context.require_master()).balancer.plane:
            measured += f", data plane {plane}"
        if self.expectations.instances():
            measured += f"; master elected after {took_s:.1f} s"
        return "; ".join([measured, *self._untested_notes()])

    def _untested_notes(self) -> list[str]:
        """List the instances and services that the drill does not test, with the reasons."""
        names_by_reason: dict[str, list[str]] = {}
        if untested := dict.fromkeys(instance.name for instance in self.expectations.untested_instances()):
            names_by_reason["another node is preferred"] = list(untested)
        for service in self.expectations.unsupported_services():
            names_by_reason.setdefault(self.expectations.unsupported_reason(service), []).append(service.name)
        checked = self.expectations.checked_services()
        if unchecked := [service.name for service in self.expectations.tested_services() if service not in checked]:
            names_by_reason["a real server has no health check"] = [f"server failure in {name}" for name in unchecked]
        if self.cluster.topology.router is not None and self.expectations.probed_service() is None:
            names_by_reason["there is no testable TCP service"] = ["node failure"]
        return [f"not tested because {reason}: {' '.join(names)}" for reason, names in names_by_reason.items()]

    def check_vips(self) -> str:
        """Check that the preferred master, and no other director, has the VIPs."""
        master, preferred = self.context.master(), self.expectations.preferred_master
        if master is not preferred:
            raise StepFailed(f"the master is {master.name if master else 'none'}, expected {preferred.name}")
        declared = [virtual.address for instance in self.expectations.instances() for virtual in instance.addresses]
        addresses = [self.expectations.lab_endpoint(Endpoint(address)).address for address in declared]
        for director in self.expectations.directors:
            present = self._addresses_of(director)
            if wrong := [address for address in addresses if (address in present) is not (director is master)]:
                state = "missing on the master" if director is master else "present on the backup"
                raise StepFailed(f"VIP {', '.join(wrong)} is {state} {director.name}")
        return f"{', '.join(addresses)} on {master.name} ({master.address})"

    def _addresses_of(self, director: Host) -> set[str]:
        """Return a host's addresses from the kernel. On the loopback backend all hosts share them, so query the daemon."""
        if self.cluster.backend.name == "loopback":
            instances = self.cluster.snapshot(director).vrrp.instances
            return vips_of(instance for instance in instances if instance.state == VrrpState.MASTER)
        with self.cluster.backend.inside(director), netlink() as ip:
            return {entry.get_attr("IFA_LOCAL") or entry.get_attr("IFA_ADDRESS") for entry in ip.get_addr()}

    def check_table(self) -> DetailedResult:
        """Check that the master's table contains every real server that is up."""
        master = self.context.require_master()
        pools = self.cluster.snapshot(master).balancer.services
        unsupported = [self.expectations.name_in_logs(service) for service in self.expectations.unsupported_services()]
        incomplete = [
            pool.endpoint
            for pool in pools
            if pool.name not in unsupported and any(server.up and not server.in_plane for server in pool.real_servers)
        ]
        if incomplete:
            raise StepFailed(f"real servers of {', '.join(incomplete)} are up but missing from the table")
        servers = sum(len(pool.servers) for pool in pools)
        return DetailedResult(f"{len(pools)} virtual servers, {servers} real servers", listing_of(self.cluster.run_dir(master)))
