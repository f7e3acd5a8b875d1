"""The effective configuration that the dashboard shows."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from relevo.model import Endpoint
from relevo.observe.effective_settings import of_server, of_service
from tests.unit.config.compile_shortcuts import compiled

CORPUS = sorted((Path(__file__).parents[2] / "corpus").glob("every-*.conf"))
TEXT = """
virtual_server 192.0.2.80 80 {
    protocol TCP; lb_kind DR; delay_loop 3; passive_check off; syn_challenge on; quorum_down "/bin/true --password=hunter2"
    real_server 10.0.0.1 80 {
        weight 0; uthreshold 100
        HTTP_GET { retry 0; url { path /health?token=hunter2; status_code 200-204 301 }; url { path / } }
    }
    real_server 10.0.0.2 80 { TCP_CHECK { connect_port 81 } }
    real_server 10.0.0.3 80 {
        TCP_CHECK { connect_port 81 }; MISC_CHECK { misc_path "/bin/true hunter2" }
        AGENT_CHECK { connect_ip 10.0.0.9; connect_port 82; bindto 10.0.0.8; bind_port 7; send hunter2 }
    }
}
virtual_server 192.0.2.80 81 {
    protocol TCP; persistence_timeout 9; syn_challenge above 50; sorry_server 10.0.0.9 80; sorry_server_lvs_method DR
    real_server 10.0.0.1 80 { TCP_CHECK { rise 2; send hunter2; expect a; expect_regex b } }
    backup_real_server 10.0.0.2 80 { HTTP_GET { url { path /; method POST; header X-Key hunter2; body hunter2 } } }
}"""
SERVICE, PERSISTENT = compiled(TEXT.replace(";", "\n").replace("{", "{\n").replace("}", "\n}\n")).configuration.virtual_servers


def lines(blocks):
    return [f"{block.keyword}: {', '.join(map(' '.join, block.settings))}" for block in blocks]


def test_service_lists_its_defaults_and_each_check_once_and_masks_credentials():
    assert lines([*of_service(SERVICE), *of_service(PERSISTENT)]) == [
        "virtual_server: lb_algo wlc, lb_kind DR, protocol TCP, syn_challenge on, delay_loop 3 s, quorum 1, quorum_down "
        "/bin/true ***, passive_check off",
        "TCP_CHECK: connect_port 81, connect_timeout 5 s, retry 1, delay_before_retry 1 s, warmup 3 s, delay_loop 3 s",
        "HTTP_GET: path /health?***, status_code 200-204 301, path /, connect_timeout 5 s, retry 0, delay_before_retry 3 s, "
        "warmup 3 s, delay_loop 3 s, http_protocol 1.0",
        "MISC_CHECK: delay_before_retry 1 s, warmup 3 s, delay_loop 3 s, misc_path /bin/true ***, misc_timeout 3 s",
        "AGENT_CHECK: connect_ip 10.0.0.9, connect_port 82, bindto 10.0.0.8, bind_port 7, connect_timeout 5 s, "
        "delay_before_retry 1 s, warmup 3 s, delay_loop 3 s, send ***",
        "virtual_server: lb_algo wlc, lb_kind NAT, protocol TCP, syn_challenge above 50, persistence_timeout 9 s, "
        "persistence_granularity one address, delay_loop 60 s, quorum 1, sorry_server 10.0.0.9:81, sorry_server_lvs_method DR, "
        "passive_check on, failover_threshold 100",
        "TCP_CHECK: send ***, expect a, expect_regex b, connect_timeout 5 s, retry 1, delay_before_retry 1 s, rise 2, "
        "warmup 60 s, delay_loop 60 s",
        "HTTP_GET: path /, method POST, header X-Key ***, body ***, connect_timeout 5 s, retry 1, delay_before_retry 3 s, "
        "warmup 60 s, delay_loop 60 s, http_protocol 1.0",
    ]  # fmt: skip
    assert "granularity 255.0.255.0," in lines(of_service(replace(PERSISTENT, persistence_netmask="255.0.255.0")))[0]


def test_server_has_inherited_values_and_explicit_zeros():
    own, check = lines(of_server(SERVICE, Endpoint("10.0.0.1", 80)))
    assert (own, check) == ("real_server: weight 0, lvs_method DR, smtp_alert on, uthreshold 100", lines(of_service(SERVICE))[2])
    assert of_server(PERSISTENT, Endpoint("10.0.0.9", 80)) == []


@pytest.mark.parametrize("file", CORPUS, ids=lambda file: file.name)
def test_every_setting_of_the_corpus_is_plain_text(file):
    for service in compiled(file.read_text()).configuration.virtual_servers:
        servers = (block for real in service.real_servers for block in of_server(service, real.endpoint))
        for block in (*of_service(service), *servers):
            assert block.settings
            assert [pair for pair in block.settings if not pair[1] or ("(" in pair[1] and pair[0] != "regex")] == []
