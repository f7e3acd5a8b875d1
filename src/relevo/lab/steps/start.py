"""The first steps of the drill: the cluster starts, and its master has the virtual addresses and the table of services."""

from __future__ import annotations

from relevo.compat.ipvsadm.program import listing_of
from relevo.lab.namespaces import netlink
from relevo.lab.steps.context import Detailed, Step, StepFailed, Steps
from relevo.lab.topology import Host
from relevo.model import Endpoint


class StartSteps(Steps):
    """Steps that start the cluster, and look at it before anything fails."""

    def steps(self) -> list[Step]:
        """Return the start, and a look at each half that the files have: VRRP, and virtual servers."""
        steps = [Step("start the servers and the directors", self.everything)]
        if self.files.instances():
            steps.append(Step("the address is on the master", self.address_on_master))
        if self.files.services:
            steps.append(Step("the table (ipvsadm -L -n)", self.table))
        return steps

    def everything(self) -> str:
        """Start everything; wait until one director is master of everything and every check has run."""
        directors, preferred = self.files.directors, self.files.preferred_master
        self.cluster.start_servers()
        # The preferred master first: another director would be master until it is there, and mail so.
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
            measured += f"; a master after {took_s:.1f} s"
        return "; ".join([measured, *self._left_out()])

    def _left_out(self) -> list[str]:
        """Say which instances and services the drill leaves alone, and why."""
        names_by_reason: dict[str, list[str]] = {}
        if staying := dict.fromkeys(instance.name for instance in self.files.staying_instances()):
            names_by_reason["another director is preferred"] = list(staying)
        for service in self.files.unserved_services():
            names_by_reason.setdefault(self.files.why_unserved(service), []).append(service.name)
        if self.cluster.topology.router is not None and self.files.probed_service() is None:
            names_by_reason["no TCP service can be asked"] = ["the loss of a director"]
        return [f"not drilled, as {reason}: {' '.join(names)}" for reason, names in names_by_reason.items()]

    def address_on_master(self) -> str:
        """Check that the virtual addresses are on the preferred master, and only there."""
        master, preferred = self.context.master(), self.files.preferred_master
        if master is not preferred:
            raise StepFailed(f"the master is {master.name if master else 'none'}, wanted {preferred.name}")
        declared = [virtual.address for instance in self.files.instances() for virtual in instance.addresses]
        addresses = [self.files.in_lab(Endpoint(address)).address for address in declared]
        for director in self.files.directors:
            present = self._addresses_of(director)
            if wrong := [address for address in addresses if (address in present) is not (director is master)]:
                raise StepFailed(f"{', '.join(wrong)}: wrong on {director.name}")
        return f"{', '.join(addresses)} on {master.name} ({master.address})"

    def _addresses_of(self, director: Host) -> set[str]:
        """Ask a machine's kernel for its addresses; on the loopback stage, which has one kernel for all, ask its daemon."""
        if self.cluster.stage.name == "loopback":
            instances = self.cluster.snapshot(director).director.instances
            masters = (instance for instance in instances if instance.state == "MASTER")
            return {address.partition("/")[0] for instance in masters for address in instance.addresses}
        with self.cluster.stage.inside(director), netlink() as ip:
            return {entry.get_attr("IFA_LOCAL") for entry in ip.get_addr()}

    def table(self) -> Detailed:
        """Check that the table of the master has every server that is up."""
        master = self.context.require_master()
        pools = self.cluster.snapshot(master).balancer.services
        unserved = [self.files.name_in_logs(service) for service in self.files.unserved_services()]
        lacking = [
            pool.endpoint
            for pool in pools
            if pool.name not in unserved and any(server.up and not server.in_plane for server in pool.real_servers)
        ]
        if lacking:
            raise StepFailed(f"servers of {', '.join(lacking)} are not in the table")
        servers = sum(len(pool.servers) for pool in pools)
        return Detailed(f"{len(pools)} services, {servers} servers", listing_of(self.cluster.run_dir(master)))
