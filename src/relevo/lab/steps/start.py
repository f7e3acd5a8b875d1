"""The first drill steps: start the cluster, and check the VIPs and the virtual server table on the master."""

from __future__ import annotations

from relevo.compat.ipvsadm.program import listing_of
from relevo.lab.namespaces import netlink
from relevo.lab.steps.context import Detailed, Step, StepFailed, Steps
from relevo.lab.topology import Host
from relevo.model import Endpoint


class StartSteps(Steps):
    """Steps that start the cluster and check its initial state."""

    def steps(self) -> list[Step]:
        """Return the start step, and one check each for VRRP and for virtual servers if they are configured."""
        steps = [Step("start the servers and the directors", self.everything)]
        if self.files.instances():
            steps.append(Step("check that only the master has the VIP", self.address_on_master))
        if self.files.services:
            steps.append(Step("check the virtual server table (ipvsadm -L -n)", self.table))
        return steps

    def everything(self) -> str:
        """Start all hosts; wait until one director is master of all instances and every health check has run."""
        directors, preferred = self.files.directors, self.files.preferred_master
        self.cluster.start_servers()
        # Start the preferred master first. Otherwise another director would become master briefly and send an email.
        for director in sorted(directors, key=lambda director: director is not preferred):
            self.cluster.start_director(director)
        took_s = self.context.wait("a director is master", self.context.master, self.files.takeover_bound_s())
        for director in directors:
            self.expected.start(director, as_master=director is preferred)
        self.context.await_first_checks()

        measured = f"{len(self.cluster.topology.servers)} servers, {len(directors)} directors"
        if plane := self.cluster.snapshot(self.context.require_master()).balancer.plane:
            measured += f", data plane {plane}"
        if self.files.instances():
            measured += f"; master elected after {took_s:.1f} s"
        return "; ".join([measured, *self._left_out()])

    def _left_out(self) -> list[str]:
        """List the instances and services that the drill does not test, with the reasons."""
        names_by_reason: dict[str, list[str]] = {}
        if staying := dict.fromkeys(instance.name for instance in self.files.staying_instances()):
            names_by_reason["another director is preferred"] = list(staying)
        for service in self.files.unserved_services():
            names_by_reason.setdefault(self.files.why_unserved(service), []).append(service.name)
        if self.cluster.topology.router is not None and self.files.probed_service() is None:
            names_by_reason["there is no testable TCP service"] = ["director failure"]
        return [f"not tested because {reason}: {' '.join(names)}" for reason, names in names_by_reason.items()]

    def address_on_master(self) -> str:
        """Check that the preferred master, and no other director, has the VIPs."""
        master, preferred = self.context.master(), self.files.preferred_master
        if master is not preferred:
            raise StepFailed(f"the master is {master.name if master else 'none'}, expected {preferred.name}")
        declared = [virtual.address for instance in self.files.instances() for virtual in instance.addresses]
        addresses = [self.files.in_lab(Endpoint(address)).address for address in declared]
        for director in self.files.directors:
            present = self._addresses_of(director)
            if wrong := [address for address in addresses if (address in present) is not (director is master)]:
                state = "missing on the master" if director is master else "present on the backup"
                raise StepFailed(f"VIP {', '.join(wrong)} is {state} {director.name}")
        return f"{', '.join(addresses)} on {master.name} ({master.address})"

    def _addresses_of(self, director: Host) -> set[str]:
        """Return a host's addresses from the kernel. On the loopback backend all hosts share them, so query the daemon."""
        if self.cluster.stage.name == "loopback":
            instances = self.cluster.snapshot(director).director.instances
            masters = (instance for instance in instances if instance.state == "MASTER")
            return {address.partition("/")[0] for instance in masters for address in instance.addresses}
        with self.cluster.stage.inside(director), netlink() as ip:
            return {entry.get_attr("IFA_LOCAL") for entry in ip.get_addr()}

    def table(self) -> Detailed:
        """Check that the master's table contains every real server that is up."""
        master = self.context.require_master()
        pools = self.cluster.snapshot(master).balancer.services
        unserved = [self.files.name_in_logs(service) for service in self.files.unserved_services()]
        lacking = [
            pool.endpoint
            for pool in pools
            if pool.name not in unserved and any(server.up and not server.in_plane for server in pool.real_servers)
        ]
        if lacking:
            raise StepFailed(f"real servers of {', '.join(lacking)} are up but missing from the table")
        servers = sum(len(pool.servers) for pool in pools)
        return Detailed(f"{len(pools)} virtual servers, {servers} real servers", listing_of(self.cluster.run_dir(master)))
