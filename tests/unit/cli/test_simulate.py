"""``relevo simulate``: its report, and the files that it rejects."""

import json
import re

import pytest

from tests.unit.in_process_daemon import relevo

NODE = "vrrp_instance V {{\ninterface eth0\nvirtual_router_id 51\npriority {}\n{}\nvirtual_ipaddress {{\n192.0.2.80\n}}\n}}\n"
FIRST, SECOND = NODE.format(150, ""), NODE.format(100, "")


@pytest.fixture
def simulate(tmp_path):
    def run(texts, *words):
        files = [tmp_path / f"lb{number}.conf" for number in range(1, len(texts) + 1)]
        for file, text in zip(files, texts, strict=True):
            file.write_text(text)
        return relevo("simulate", *files, *words)

    return run


def test_reported_seed_reproduces_the_longest_outage(simulate):
    ran = simulate([FIRST, SECOND], "--hours", 100)
    assert (ran.status, ran.err) == (0, "")
    assert ran.out.startswith("lb1.conf, lb2.conf: 100 hours with ")
    assert re.search(r"9\d\.\d\d% of the time was\sskipped", ran.out)
    assert "The simulation does not model\n  - your scripts" in ran.out
    longest, seed = re.search(r"(Longest period without a master .* --seed (\d+)\)\n(?:  .*\n)+)", ran.out).groups()
    again = simulate([FIRST, SECOND], "--seed", seed).out
    assert again.startswith(f"Timeline of seed {seed}:\n")
    assert longest in again


def test_json_report_for_one_shared_file(simulate):
    text = NODE.replace("priority {}", "@a priority 150\n@b priority 100").format("version 3\nadvert_int 0.5")
    survey = json.loads(simulate([text], "-i", "a", "-i", "b", "--hours", 200, "-j").out)
    assert (survey["nodes"], survey["histories"], survey["violations"]) == (["a", "b"], 20, 0)
    assert survey["simulated_s"] + survey["skipped_s"] == pytest.approx(200 * 3600)
    assert 1.3 < survey["costs"]["crash"]["no_master"]["longest_s"] < 1.81


@pytest.mark.parametrize(
    "lines",
    [
        ("unicast_peer {\n192.0.2.2\n}", "unicast_peer {\n192.0.2.1\n}"),
        ("auth_hmac {\nkey 1 file:/nowhere\nactive_key 1\n}",) * 2,
        ("track_bfd {\nB\n}\nvirtual_routes {\n10.0.0.0/8 via 192.0.2.9\n}",) * 2,
        ("", "interface ens3"),
        ("virtual_ipaddress {\n10.0.0.80 dev eth1\n}",) * 2,
        ("garp_lower_prio_repeat 0",) * 2,
    ],
)
def test_host_specific_resources_are_simulated(simulate, lines):
    bfd = "bfd_instance B {\nneighbor_ip 192.0.2.9\n}\n"
    texts = [bfd + NODE.format(priority, line) for priority, line in zip((150, 100), lines, strict=True)]
    survey = json.loads(simulate(texts, "--hours", 30, "-j").out)
    assert (survey["histories"], survey["violations"]) == (3, 0)


def test_inconsistent_files_fail_without_any_fault(simulate):
    ran = simulate([FIRST, SECOND.replace("51", "52")])
    assert ran.status == 1
    assert ran.out.startswith(
        "These configurations are incompatible even without any fault: lb1.conf and lb2.conf are both master"
    )


@pytest.mark.parametrize("second", [SECOND, SECOND.replace("interface eth0", "")], ids=["with an interface", "without"])
def test_timeout_stops_the_run_and_is_reported(simulate, second):
    ran = simulate([FIRST, second], "--timeout", 1)
    assert re.search(r"Stopped after \d+ of 1000 scenarios", ran.out), ran.err


@pytest.mark.parametrize(
    ("texts", "message"),
    [
        ([FIRST], "a cluster needs at least two nodes"),
        ([FIRST, "global_defs {\nrouter_id b\n}\n"], "lb2.conf has no vrrp_instance"),
        ([FIRST, SECOND.replace(".80", ".81")], "lb1.conf shares no VIP with any other file"),
        ([FIRST, SECOND.replace("priority 100", "priority")], "lb2.conf:4"),
        ([FIRST, f"net_namespace blue\n{SECOND.replace('interface eth0', '')}"], "has no interface"),
    ],
)
def test_files_that_do_not_form_a_cluster_are_rejected(simulate, texts, message):
    ran = simulate(texts)
    assert (ran.status, ran.out) == (4, "")
    assert message in ran.err
