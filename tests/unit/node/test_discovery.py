"""Processing of discovery answers: the last good answer is kept, and removed servers are drained."""

import msgspec
import pytest

from relevo.config import compile_text
from relevo.model import Endpoint
from relevo.model.discovery import FoundServer, PartialAnswer
from relevo.node.discovery.discovered_servers import DiscoveredServers
from relevo.node.discovery.removal_guard import GUARD_WINDOW_S
from relevo.node.discovery.service_state import DRAIN_S
from relevo.node.discovery.validate_servers import MAX_DISCOVERED

CONF = """
virtual_server 192.0.2.1 80 {
    protocol TCP
    lb_kind %s
    discover dns web.example.com
    discover file /etc/more
    max_leaving 50%%
    real_server 10.0.0.9 80 {
    }
    real_server * %s {
        weight 7
        TCP_CHECK {
        }
        HTTP_GET {
            connect_port 8080
            url {
                path /
                status_code 200
            }
        }
    }
}
"""
NAME = "[192.0.2.1]:tcp:80"
DNS, FILE = "dns web.example.com", "file /etc/more"


def found(*numbers, port=0):
    return tuple(FoundServer(f"10.0.0.{number}", port) for number in numbers)


class Scenario:
    def __init__(self, kind="NAT", port="", known=None):
        self.text = CONF % (kind, port)
        self.discovered = DiscoveredServers(known)
        self.now = 0.0
        self.reload()

    def reload(self, *edit):
        """Reload the configuration, optionally replacing one piece of text with another."""
        self.text = self.text.replace(*edit) if edit else self.text
        self.configuration = compile_text(self.text, "a.conf").configuration
        return [line.text for line in self.discovered.configure(self.configuration, self.now)]

    def deliver(self, answer, source=DNS):
        (service,) = self.configuration.virtual_servers
        (matching,) = (each for each in service.discovery.sources if str(each) == source)
        return [line.text for line in self.discovered.receive(matching, answer, self.now)]

    def expire(self, now):
        self.now = now
        return [line.text for line in self.discovered.expire(now)]

    def servers(self):
        (service,) = self.discovered.applied(self.configuration).virtual_servers
        return {str(each.endpoint): each for each in service.real_servers}

    def weights(self):
        return {name.removesuffix(":80"): each.weight for name, each in self.servers().items()}


def listing(*numbers, port=0):
    """Return a scenario whose DNS source has listed these servers."""
    scenario = Scenario()
    scenario.deliver(found(*numbers, port=port))
    return scenario


def test_discovered_servers_use_the_template_and_join_the_static_ones():
    scenario = Scenario()
    assert scenario.weights() == {"10.0.0.9": 1}
    assert scenario.deliver(found(1, 2)) == [f"VS {NAME}: {DNS} lists 2 servers, 2 of them new"]
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 7, "10.0.0.2": 7}
    checks = scenario.servers()["10.0.0.1:80"].checks
    assert [each.connect for each in checks] == [Endpoint("10.0.0.1", 80), Endpoint("10.0.0.1", 8080)]


@pytest.mark.parametrize(
    ("kind", "port", "expected", "checked"),
    [("NAT", "", "10.0.0.1:81", 81), ("NAT", "90", "10.0.0.1:81", 81), ("DR", "", "10.0.0.1:80", 81)],
)
def test_discovered_port_is_used_for_nat_and_for_checks(kind, port, expected, checked):
    scenario = Scenario(kind, port)
    scenario.deliver(found(1, port=81))
    assert scenario.servers()[expected].checks[0].connect.port == checked


def test_template_port_is_the_default():
    scenario = Scenario(port="90")
    scenario.deliver(found(1))
    assert scenario.servers()["10.0.0.1:90"].checks[0].connect == Endpoint("10.0.0.1", 90)


def test_discovered_weight_overrides_the_template():
    scenario = Scenario()
    scenario.deliver((FoundServer("10.0.0.1", 0, 3), FoundServer("10.0.0.9", 0, 3)))
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 3}, "a static server keeps its configured weight"


@pytest.mark.parametrize("answer", ["no answer", (), found(1), tuple(FoundServer(f"10.0.0.{n}", 0, 0) for n in (1, 2, 3, 4))])
def test_failing_or_shrinking_source_changes_nothing_and_warns_once(answer):
    scenario = listing(1, 2, 3, 4)
    (line,) = scenario.deliver(answer)
    assert "keeping 4 servers" in line
    assert scenario.deliver(answer) == []
    assert len(scenario.servers()) == 5
    assert scenario.deliver(found(1, 2, 3, 4)) == [f"VS {NAME}: {DNS} has recovered"]


def test_reload_accepts_a_deferred_answer():
    scenario = listing(1, 2, 3, 4)
    scenario.deliver(())
    scenario.reload()
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 0, "10.0.0.2": 0, "10.0.0.3": 0, "10.0.0.4": 0}


def test_a_reload_long_after_the_warning_accepts_nothing_and_warns_again():
    scenario = listing(1, 2, 3, 4)
    warning = scenario.deliver(())
    scenario.now = GUARD_WINDOW_S
    assert scenario.reload() == warning, "this reload is unrelated to the warning"
    assert [weight for weight in scenario.weights().values() if weight] == [1, 7, 7, 7, 7]
    scenario.now += GUARD_WINDOW_S - 1
    scenario.reload()
    assert [weight for weight in scenario.weights().values() if weight] == [1], "this reload follows a recent warning"


def test_reload_does_not_accept_a_superseded_answer():
    scenario = listing(1, 2, 3, 4)
    scenario.deliver(())
    scenario.deliver("Connection refused")
    assert scenario.reload() == []
    assert [weight for weight in scenario.weights().values() if weight] == [1, 7, 7, 7, 7]


def test_timer_does_not_accept_a_superseded_answer():
    scenario = listing(1, 2, 3, 4)
    scenario.deliver(found(5, 6, 7, 8))
    scenario.deliver("Connection refused")
    assert scenario.discovered.deadline() is None
    assert scenario.expire(GUARD_WINDOW_S) == []
    assert all(scenario.weights().values())


def test_replacement_of_all_servers_is_accepted_after_a_delay():
    scenario = listing(1, 2, 3, 4)
    new, warning = scenario.deliver(found(5, 6))
    assert new == f"VS {NAME}: discovered 2 new servers"
    assert "the source replaces 4 of 4 servers" in warning
    scenario.now = 100.0
    scenario.deliver(found(5, 6, 7))
    scenario.deliver(found(5, 6, 7))
    assert all(scenario.weights().values()), "repeating the answer does not shorten the delay"
    assert scenario.discovered.deadline() == GUARD_WINDOW_S
    scenario.expire(GUARD_WINDOW_S)
    assert [name for name, weight in scenario.weights().items() if weight] == ["10.0.0.9", "10.0.0.5", "10.0.0.6", "10.0.0.7"]


def test_earlier_empty_answer_does_not_shorten_the_delay():
    scenario = listing(1, 2, 3, 4)
    scenario.deliver(())
    scenario.now = 10 * GUARD_WINDOW_S
    scenario.deliver(found(5, 6, 7, 8))
    assert all(scenario.weights().values())
    assert scenario.discovered.deadline() == 11 * GUARD_WINDOW_S


def test_the_only_server_can_move():
    scenario = listing(1)
    scenario.deliver(found(2))
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 7, "10.0.0.2": 7}
    scenario.expire(GUARD_WINDOW_S)
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.2": 7, "10.0.0.1": 0}


def test_deferred_additions_are_limited_to_the_maximum(monkeypatch):
    monkeypatch.setattr("relevo.node.discovery.service_state.MAX_DISCOVERED", 6)
    scenario = listing(1, 2, 3, 4)
    scenario.deliver(found(5, 6, 7, 8))
    assert scenario.weights() == {"10.0.0.9": 1, **{f"10.0.0.{n}": 7 for n in range(1, 7)}}


def test_provisional_server_counts_once_an_answer_is_accepted():
    scenario = Scenario()
    for numbers in ((1, 2), (3,), (1, 2, 3)):
        scenario.deliver(found(*numbers))
    assert "the source lists 1 servers instead of 3" in scenario.deliver(found(1))[0]
    assert 0 not in scenario.weights().values()


def test_servers_replaced_one_by_one_are_drained_immediately():
    scenario = Scenario()
    for first in range(1, 5):
        scenario.deliver(found(*range(first, first + 4)))
    assert [name for name, weight in scenario.weights().items() if not weight] == ["10.0.0.1", "10.0.0.2", "10.0.0.3"]


def test_new_source_may_list_different_servers():
    scenario = listing(1, 2)
    scenario.deliver((), FILE)
    scenario.reload("dns web.example.com", "consul http://127.0.0.1:8500 web")
    scenario.deliver(found(3, 4), "consul http://127.0.0.1:8500 web")
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.3": 7, "10.0.0.4": 7, "10.0.0.1": 0, "10.0.0.2": 0}


def test_server_no_longer_listed_is_drained_then_removed():
    scenario = listing(1, 2)
    scenario.now = 10.0
    scenario.deliver(found(2))
    draining = scenario.servers()["10.0.0.1:80"]
    assert (draining.weight, len(draining.checks)) == (0, 2), "a draining server is still checked"
    assert scenario.discovered.deadline() == 10.0 + DRAIN_S
    scenario.expire(10.0 + DRAIN_S - 1)
    assert "10.0.0.1" in scenario.weights()
    scenario.expire(10.0 + DRAIN_S)
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.2": 7}


def test_draining_server_is_restored_when_it_is_listed_again():
    scenario = listing(1, 2)
    scenario.deliver(found(2))
    scenario.deliver(found(1, 2))
    assert scenario.weights()["10.0.0.1"] == 7
    assert scenario.discovered.deadline() is None


def test_server_listed_by_another_source_stays():
    scenario = listing(1, 2)
    scenario.deliver(found(1), FILE)
    scenario.deliver(found(2))
    assert scenario.weights()["10.0.0.1"] == 7


def test_restart_restores_the_saved_servers():
    scenario = listing(1, 2)
    stored = msgspec.json.decode(
        msgspec.json.encode(scenario.discovered.saved_state()), type=dict[str, dict[str, tuple[FoundServer, ...]]]
    )
    assert Scenario(known=stored).weights() == scenario.weights()


def test_invalid_saved_servers_are_not_restored():
    known = {NAME: {DNS: (*found(1), FoundServer("10.0.0"), FoundServer("10.0.0.2", 70_000), FoundServer("10.0.0.3", 0, -1))}}
    assert Scenario(known=known).weights() == {"10.0.0.9": 1, "10.0.0.1": 7}


def test_addresses_are_normalised():
    scenario = Scenario(kind="TUN")  # carries both IP versions
    scenario.deliver((FoundServer("2001:DB8:0::1"), FoundServer("2001:db8::1")))
    assert list(scenario.servers()) == ["10.0.0.9:80", "[2001:db8::1]:80"]


def test_other_ip_version_and_oversized_answers_are_ignored():
    scenario = Scenario()
    assert scenario.deliver((*found(1), FoundServer("2001:db8::1"))) == [
        f"VS {NAME}: {DNS} lists 1 servers, 1 of them new; ignoring 1 addresses of the other IP version"
    ]
    assert scenario.deliver("timed out") == [f"VS {NAME}: {DNS}: timed out; keeping 1 servers"]
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 7}
    (line,) = scenario.deliver(tuple(FoundServer(f"10.1.{n // 250}.{n % 250}") for n in range(MAX_DISCOVERED + 1)))
    assert f"the maximum is {MAX_DISCOVERED}" in line


def test_deferred_answer_still_adds_its_new_servers():
    scenario = listing(1, 2, 3, 4)
    assert scenario.deliver(found(5))[0] == f"VS {NAME}: discovered 1 new servers"
    assert scenario.weights() == {"10.0.0.9": 1, **{f"10.0.0.{n}": 7 for n in (1, 2, 3, 4, 5)}}


def test_invalid_server_is_logged_and_the_others_are_used():
    scenario = Scenario()
    assert scenario.deliver((*found(1), FoundServer("web-1", 80)))[-1].startswith(
        f"VS {NAME}: {DNS}: ignoring invalid server 'web-1'"
    )
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 7}


def test_partial_answer_is_used_and_its_defect_is_logged_once():
    scenario = Scenario()
    answer = PartialAnswer(found(1, 2), "line 3 is odd")
    assert scenario.deliver(answer)[-1] == f"VS {NAME}: {DNS}: line 3 is odd; using 2 servers"
    assert scenario.deliver(PartialAnswer(found(2, 1, 3), "line 3 is odd")) == [
        f"VS {NAME}: {DNS} lists 3 servers, 1 of them new"
    ]
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 7}
    assert (
        "line 3 is odd; the source lists 1 servers instead of 3" in scenario.deliver(PartialAnswer(found(1), "line 3 is odd"))[0]
    )
    assert scenario.deliver(found(1, 2, 3)) == [f"VS {NAME}: {DNS} has recovered"]


def test_empty_answer_logs_its_cause_and_is_accepted_by_a_reload():
    scenario = listing(1, 2)
    (line,) = scenario.deliver(PartialAnswer((), "no token"))
    assert f"{DNS}: no token; the source lists 0 servers instead of 2; run relevo reload within 5 minutes to accept this" in line
    scenario.reload()
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 0, "10.0.0.2": 0}


def test_port_change_counts_as_the_same_server():
    scenario = listing(1, 2, port=8080)
    scenario.deliver(found(1, 2, port=9090))
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1:9090": 7, "10.0.0.2:9090": 7, "10.0.0.1:8080": 0, "10.0.0.2:8080": 0}


def test_confirming_reload_resets_the_peak():
    scenario = listing(*range(1, 9))
    scenario.deliver(found(1, 2))
    scenario.reload()
    scenario.deliver(found(1))
    assert [weight for weight in scenario.weights().values() if weight] == [1, 7]


def test_repeated_halving_is_deferred_until_the_peak_expires():
    scenario = listing(*range(1, 9))
    scenario.now = 5.0
    scenario.deliver(found(1, 2, 3, 4))
    scenario.now = 10.0
    (line,) = scenario.deliver(found(1, 2))
    assert "2 servers instead of 8" in line
    assert scenario.discovered.deadline() == 5.0 + DRAIN_S
    scenario.expire(5.0 + DRAIN_S)
    assert scenario.discovered.deadline() == 5.0 + GUARD_WINDOW_S
    assert scenario.expire(5.0 + GUARD_WINDOW_S) == [
        f"VS {NAME}: {DNS} has recovered",
        f"VS {NAME}: {DNS} lists 2 servers, 0 of them new",
    ]
    assert [weight for weight in scenario.weights().values() if weight] == [1, 7, 7]


def test_replaced_source_keeps_its_servers_until_the_new_one_responds():
    scenario = listing(1, 2, 3, 4)
    scenario.reload("dns web.example.com", "consul http://127.0.0.1:8500 web")
    assert scenario.weights()["10.0.0.1"] == 7
    (line,) = scenario.deliver((), "consul http://127.0.0.1:8500 web")
    assert "0 servers instead of 4" in line, "a mistyped service name removes no server"
    assert scenario.weights()["10.0.0.1"] == 7
    scenario.deliver((), FILE)
    scenario.deliver(found(1, 2, 3), "consul http://127.0.0.1:8500 web")
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 7, "10.0.0.2": 7, "10.0.0.3": 7, "10.0.0.4": 0}


@pytest.mark.parametrize("source", [f"{DNS} every 5", "consul http://127.0.0.1:8500 web"])
def test_servers_of_a_changed_or_replaced_source_survive_two_reloads(source):
    scenario = listing(1, 2)
    for edit in ((DNS, source), ()):
        scenario.reload(*edit)
        assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 7, "10.0.0.2": 7}


def test_new_virtual_server_gets_the_last_answer_of_its_source():
    scenario = listing(1)
    scenario.reload("192.0.2.1 80", "192.0.2.2 80")
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 7}


def test_answer_applies_to_every_virtual_server_of_its_source():
    scenario = Scenario()
    scenario.text += scenario.text.replace("192.0.2.1", "192.0.2.2")
    scenario.reload()
    source = scenario.configuration.virtual_servers[0].discovery.sources[0]
    scenario.discovered.receive(source, found(1), 0.0)
    services = scenario.discovered.applied(scenario.configuration).virtual_servers
    assert [len(service.real_servers) for service in services] == [2, 2]


def test_dry_run_shows_the_result_without_applying_it():
    scenario = listing(1, 2, 3, 4)
    scenario.deliver(found(1))
    (service,) = scenario.discovered.dry_run(scenario.configuration, 0.0).virtual_servers
    assert [each.weight for each in service.real_servers] == [1, 7, 0, 0, 0]
    assert scenario.weights()["10.0.0.2"] == 7


def test_startup_waits_only_for_services_without_servers():
    scenario = Scenario()
    assert not scenario.discovered.is_waiting_for_servers(), "there is a static server"
    scenario.reload("    real_server 10.0.0.9 80 {\n    }\n", "")
    assert scenario.discovered.is_waiting_for_servers()
    scenario.deliver("no answer")
    assert scenario.discovered.is_waiting_for_servers(), "the file source has not responded yet"
    scenario.deliver(found(1), FILE)
    assert not scenario.discovered.is_waiting_for_servers()


def test_a_start_does_not_wait_for_sources_that_have_all_failed():
    scenario = Scenario()
    scenario.reload("    real_server 10.0.0.9 80 {\n    }\n", "")
    scenario.deliver("no answer")
    scenario.deliver("no such file", FILE)
    assert not scenario.discovered.is_waiting_for_servers()


def test_a_server_of_a_group_has_the_port_of_each_member():
    scenario = Scenario(kind="DR")
    scenario.reload(
        "virtual_server 192.0.2.1 80", "virtual_server_group web {\n192.0.2.1 80\n192.0.2.1 443\n}\nvirtual_server group web"
    )
    scenario.reload("real_server 10.0.0.9 80 {\n    }", "")
    scenario.deliver(found(1))
    assert list(scenario.servers()) == ["10.0.0.1:0"]


KUBERNETES, CONSUL, ETCD = "kubernetes http://10.96.0.1 shop/web", "consul http://10.0.1.1 web", "etcd http://10.0.1.1 /web/"


def with_ten_of(source, limit="max_leaving 50%"):
    """Return a scenario in which this is the only source and has listed ten servers."""
    scenario = Scenario()
    scenario.reload(f"discover {DNS}\n    discover {FILE}\n    max_leaving 50%", f"discover {source}\n    {limit}")
    scenario.deliver(found(*range(11, 21)), source)
    return scenario


def discovered_in_service(scenario):
    return sum(weight == 7 for weight in scenario.weights().values())


def test_pods_removed_by_kubernetes_are_drained_immediately():
    scenario = with_ten_of(KUBERNETES, limit="")
    assert scenario.deliver(found(11, 12, 13), KUBERNETES) == [f"VS {NAME}: {KUBERNETES} lists 3 servers, 0 of them new"]
    assert discovered_in_service(scenario) == 3


@pytest.mark.parametrize(
    ("source", "answer", "left"),
    [
        (KUBERNETES, found(11, 12, 13), 3),
        (CONSUL, found(11, 12, 13), 3),
        (ETCD, found(11, 12, 13), 3),
        (KUBERNETES, (), 0),
        (CONSUL, (), 10),
        (KUBERNETES, PartialAnswer((), "there are no EndpointSlices"), 10),
        (ETCD, PartialAnswer(found(11, 12, 13), "7 more are odd"), 10),
        (DNS, found(11, 12, 13), 10),
    ],
)
def test_much_shorter_list_from_a_registry_is_accepted_after_five_minutes(source, answer, left):
    scenario = with_ten_of(source)
    (warning,) = scenario.deliver(answer, source)
    assert ("takes effect after 5 minutes" in warning) == (left != 10)
    scenario.now = GUARD_WINDOW_S - 1
    scenario.deliver(answer, source)
    assert discovered_in_service(scenario) == 10
    scenario.expire(GUARD_WINDOW_S)
    assert discovered_in_service(scenario) == left


@pytest.mark.parametrize("between", ["no answer", found(*range(11, 21))])
def test_five_minute_delay_restarts_after_a_different_answer(between):
    scenario = with_ten_of(CONSUL)
    for scenario.now, answer in ((0.0, found(11)), (100.0, between), (200.0, found(11))):
        scenario.deliver(answer, CONSUL)
    assert scenario.discovered.deadline() == 200.0 + GUARD_WINDOW_S


def test_remark_is_logged_once_and_raises_no_problem():
    scenario = with_ten_of(ETCD)
    ten = found(*range(11, 21))
    lines = [
        scenario.deliver(answer, ETCD) for answer in (PartialAnswer(ten, "", "a lock"), ten, PartialAnswer(ten, "", "a lock"))
    ]
    assert lines == [[f"VS {NAME}: {ETCD}: a lock"], [], []]
    assert [state.problem for *_, state in scenario.discovered.sources()] == [""]


def test_deferred_answer_keeps_its_defect_when_a_reload_accepts_it():
    scenario = with_ten_of(CONSUL)
    scenario.deliver(PartialAnswer(found(11, 12), "no leader"), CONSUL)
    scenario.now = GUARD_WINDOW_S
    scenario.reload()
    scenario.expire(2 * GUARD_WINDOW_S - 1)
    assert scenario.discovered.deadline() is None
    assert discovered_in_service(scenario) == 10
    scenario.reload()
    assert discovered_in_service(scenario) == 2
    assert [state.problem for *_, state in scenario.discovered.sources()] == ["no leader"]


def test_deferred_answer_keeps_its_defect_when_the_timer_accepts_it():
    scenario = with_ten_of(CONSUL)
    scenario.deliver(PartialAnswer(found(*range(21, 31)), "no leader"), CONSUL)
    scenario.expire(GUARD_WINDOW_S)
    assert [state.problem for *_, state in scenario.discovered.sources()] == ["no leader"]


def with_commands(*arguments, known=None):
    scenario = Scenario()
    scenario.discovered = DiscoveredServers(known)
    scenario.reload(
        f"discover {DNS}\n    discover {FILE}", "\n".join(f'discover command "/bin/list {word}"' for word in arguments)
    )
    return scenario


def by_source(scenario):
    return [tuple(state.servers.values()) for *_, state in scenario.discovered.sources()]


def test_commands_that_differ_in_their_arguments_keep_their_own_servers():
    scenario = with_commands("secret", "other")
    for number, (_, source, _) in enumerate(scenario.discovered.sources(), 1):
        scenario.discovered.receive(source, found(number), 0.0)
    stored = scenario.discovered.saved_state()
    assert "secret" not in str(stored)
    assert by_source(with_commands("other", "secret", known=stored)) == [found(2), found(1)]


def test_servers_stored_under_the_program_alone_go_to_one_command():
    known = {NAME: {"command /bin/list": found(1)}}
    assert by_source(with_commands("a", "b", known=known)) == [(), found(1)]
    scenario = with_commands("a", known=known)
    assert scenario.discovered.saved_state() == known
    scenario.reload("max_leaving", 'discover command "/bin/list b"\nmax_leaving')
    assert by_source(scenario) == [found(1), ()]


def test_static_servers_stay_until_the_replacing_source_responds():
    scenario = Scenario()
    static = "".join(f"real_server 10.0.0.{number} 80 {{\n}}\n" for number in (1, 2, 9))
    running = compile_text(f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\n{static}}}\n", "a.conf").configuration
    scenario.discovered = DiscoveredServers()
    scenario.discovered.configure(scenario.configuration, 0.0, running)
    scenario.deliver("no answer")
    scenario.reload()
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 1, "10.0.0.2": 1}
    scenario.deliver(found(2, 3))
    scenario.deliver(found(3), FILE)
    assert scenario.weights() == {"10.0.0.9": 1, "10.0.0.1": 0, "10.0.0.2": 7, "10.0.0.3": 7}
