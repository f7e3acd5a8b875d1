"""Virtual servers with backup servers or sorry servers."""

from tests.sim.service_host import ServiceHost
from tests.unit.config.compile_shortcuts import compiled


def configuration(settings="", backups=(4, 5)):
    servers = [f"backup_real_server 10.0.0.{n}" for n in backups] + [f"real_server 10.0.0.{n}" for n in (1, 2, 3)]
    blocks = "".join(f"{server} 80 {{\nTCP_CHECK {{\n}}\n}}\n" for server in servers)
    return compiled(f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\ndelay_loop 1\n{settings}\n{blocks}}}").configuration


class Host(ServiceHost):
    def __init__(self, settings=""):
        super().__init__(lambda check: check.connect.address[-1] not in self.failed)
        self.configure(configuration(settings))

    def serving(self, failed=""):
        """Return the numbers of the servers that receive connections while those in ``failed`` fail."""
        self.failed = failed
        self.run(self.now + 5)
        (state,) = self.table.values()
        return "".join(sorted(each.server.endpoint.address[-1] for each in state.servers if each.server.weight))


def three_blocks():
    """The sorry server of the second block is a real server of the first."""
    blocks = {
        (1, 2, 3): "quorum 2\nhysteresis 1\nsorry_server 10.0.0.9 80",
        (4,): "sorry_server 10.0.0.1 80\nsorry_server_inhibit",
        (5, 6): "quorum 2",
    }
    real, virtual = "real_server 10.0.0.{} 80 {{\n}}\n", "virtual_server 192.0.2.1 80 {{\nprotocol TCP\n{}\n{}}}\n"
    text = "".join(virtual.format(lines, "".join(map(real.format, numbers))) for numbers, lines in blocks.items())
    return compiled(text).configuration.virtual_servers[0]
