"""``extensions off`` keeps every health check to its schedule."""

import pytest

from relevo.fsm.check import Result
from relevo.model.server_states import Failure
from relevo.node.balancer.inputs import ProbeFinished
from tests.sim.service_host import ServiceHost
from tests.unit.config.compile_shortcuts import compiled

SERVER = "real_server 10.0.0.{} 80 {{\n MISC_CHECK {{\n misc_path /bin/check-{}\n warmup 0\n }}\n }}\n"
SERVERS = SERVER.format(1, 1) + SERVER.format(2, 2)
SERVICE = f"virtual_server 192.0.2.80 80 {{\n protocol TCP\n delay_loop 60\n{SERVERS}}}\n"


def balancer_with(extensions):
    host = ServiceHost(lambda _: True)
    host.configure(compiled(f"global_defs {{\n extensions {extensions}\n}}\n{SERVICE}").configuration)
    return host.balancer


def finish_probes(balancer, now, *results):
    probes = [effect for effect in balancer.expire(now) if hasattr(effect, "check")]
    for probe, result in zip(probes, results, strict=True):
        balancer.receive(ProbeFinished(probe.key, result), now)


@pytest.mark.parametrize(("extensions", "delay_s"), [("on", 1), ("off", 60)])
def test_check_that_fails_without_a_route_is_repeated(extensions, delay_s):
    balancer = balancer_with(extensions)
    finish_probes(balancer, 2.0, Result(Failure.UNREACHABLE, local=True), Result())
    assert balancer.services.checks.deadline() == pytest.approx(2.0 + delay_s, abs=0.1)


@pytest.mark.parametrize(("extensions", "delay_s"), [("on", 0), ("off", 60)])
def test_other_server_is_checked_when_a_script_brings_one_up(extensions, delay_s):
    balancer = balancer_with(extensions)
    finish_probes(balancer, 2.0, Result(), Result(Failure.SCRIPT_FAILED))
    finish_probes(balancer, 63.0, Result(), Result())
    assert balancer.services.checks.deadline() == pytest.approx(63.0 + delay_s, abs=0.1)
