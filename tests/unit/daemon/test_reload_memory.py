"""A reload leaves no second copy of the real servers in a process."""

from relevo.config import compile_text
from relevo.daemon.vrrp.component import _for_worker
from relevo.model import Forwarding


def configuration(weight=1):
    servers = "".join(f"real_server 10.0.0.{number} 80 {{\nweight 1\n}}\n" for number in range(1, 9))
    first = f"virtual_server 192.0.2.80 80 {{\nprotocol TCP\n{servers}real_server 10.0.1.1 80 {{\nlvs_method DR\n}}\n}}\n"
    second = f"virtual_server 192.0.2.80 81 {{\nprotocol TCP\nreal_server 10.0.0.1 81 {{\nweight {weight}\n}}\n}}\n"
    return compile_text(first + second, "file").configuration


def test_unchanged_services_stay_the_same_objects():
    previous, new = configuration(), configuration(weight=2)
    shared = new.sharing_objects_with(previous)
    assert shared == new != previous
    assert shared.virtual_servers[0] is previous.virtual_servers[0]


def test_vrrp_process_gets_the_forwarding_methods_but_not_every_server():
    service, _ = _for_worker(configuration()).virtual_servers
    assert [server.forwarding for server in service.real_servers] == [Forwarding.NAT, Forwarding.DR]
