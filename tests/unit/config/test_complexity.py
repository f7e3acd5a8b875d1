"""The number of compilation steps grows linearly with the size of the file."""

from functools import partial

import pytest

from relevo.config import Included, PositionIndex, compile_text
from relevo.config.tools.pair_check import Node, check_pair
from tests.unit.complexity import grows_linearly
from tests.unit.config.compile_shortcuts import SECURED


def address(number: int, first: int = 10) -> str:
    return f"{first}.{number >> 16}.{number >> 8 & 255}.{number & 255}"


def service(number: int) -> str:
    return f"virtual_server {address(number)} 80 {{\nprotocol TCP\nlb_kind DR\nlb_algo mh\nreal_server 10.9.9.9 80 {{\n}}\n}}\n"


def instance(number: int, more: str = "", router: int = 0, interface: str = "") -> str:
    place = f"interface {interface or f'eth{number}'}\nvirtual_router_id {router or number % 250 + 1}\n"
    return f"vrrp_instance VI_{number} {{\n{place}{more}virtual_ipaddress {{\n{address(number, 20)}\n}}\n}}\n"


def block(name: str, lines: list[str]) -> str:
    return "\n".join((f"{name} {{", *lines, "}\n"))


def services(count: int) -> str:
    return "".join(map(service, range(count)))


def servers(count: int) -> str:
    found = [f"real_server {address(number)} 80 {{\nweight 1\nTCP_CHECK {{\n}}\n}}" for number in range(count)]
    return block("virtual_server 192.0.2.1 80", ["protocol TCP", *found])


def announcements(count: int) -> str:
    return block("bgp", [f"announce {address(number)}" for number in range(count)]) + services(count)


def tracked_services(count: int) -> str:
    lines = [f"{address(number)} 80 tcp weight -1" for number in range(count)]
    return services(count) + instance(0, block("track_virtual_server", lines))


def scripts(count: int) -> str:
    found = "".join(f'vrrp_script s{number} {{\nscript "/bin/true {number}"\n}}\n' for number in range(count))
    return found + instance(0, block("track_script", [f"s{number}" for number in range(count)]))


def unused_scripts(count: int) -> str:
    return "".join(f"vrrp_script s{number} {{\nscript /bin/true\n}}\n" for number in range(count)) + instance(0)


def files(count: int) -> str:
    found = "".join(f"track_file f{number} {{\nfile /run/{number}\n}}\n" for number in range(count))
    return found + instance(0, block("track_file", [f"f{number}" for number in range(count)]))


def instances(count: int) -> str:
    return "".join(map(instance, range(count)))


def macvlans(count: int) -> str:
    return "".join(instance(number, "use_vmac\n", router=51) for number in range(count))


def unicast(count: int) -> str:
    found = (instance(n, block("unicast_peer", [address(n, 30)]), router=51, interface="eth0") for n in range(count))
    return "".join(found)


def link_delays(count: int) -> str:
    return instances(count) + block("interface_up_down_delays", [f"eth{number} 1 1" for number in range(count)])


def includes(count: int) -> str:
    return "".join(f"include {number}\n" for number in range(count))


def passwords_by_definition(count: int) -> str:
    authentication = block("authentication", ["auth_type PASS", "auth_pass $WORD"])
    return "".join(f"$WORD=w{number:05}\n{instance(number, authentication)}" for number in range(count))


def compile_it(text: str) -> None:
    result = compile_text(text, "test.conf", lambda pattern, _: [Included(pattern, service(int(pattern)))])
    assert not result.diagnostics.truncation_reason


@pytest.mark.parametrize(
    "text",
    [
        services,
        servers,
        announcements,
        tracked_services,
        scripts,
        unused_scripts,
        files,
        instances,
        macvlans,
        unicast,
        link_delays,
        includes,
        passwords_by_definition,
    ],
    ids=lambda text: text.__name__,
)
def test_compilation_cost_is_linear(text):
    assert grows_linearly(lambda count: partial(compile_it, SECURED + text(count)))


def test_pair_check_cost_is_linear_in_the_number_of_instances():
    def comparing(count):
        places = [PositionIndex(), PositionIndex()]
        texts = (instances(count), instances(count).replace("VI_", "V"))  # matched only by virtual router id
        found = [compile_text(SECURED + text, name, positions=at) for text, name, at in zip(texts, "ab", places, strict=True)]
        nodes = [Node(name, each, at) for name, each, at in zip("ab", found, places, strict=True)]
        return partial(check_pair, *nodes)

    assert grows_linearly(comparing, times=6)
