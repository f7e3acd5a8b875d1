"""The effective configuration that the dashboard shows."""

from pathlib import Path

import pytest

from relevo.model import Endpoint
from relevo.observe.effective_settings import of_server, of_service
from tests.unit.config.compile_shortcuts import compiled

CORPUS = sorted((Path(__file__).parents[2] / "corpus").glob("every-*.conf"))
TEXT = """
virtual_server 192.0.2.80 80 {
    protocol TCP
    lb_kind DR
    delay_loop 3
    passive_check off
    syn_challenge on
    quorum_down "/bin/true --password=hunter2"
    real_server 10.0.0.1 80 {
        weight 0
        uthreshold 100
        HTTP_GET {
            retry 0
            url {
                path /health?token=hunter2
                status_code 200-204 301
            }
        }
    }
    real_server 10.0.0.2 80 {
        TCP_CHECK {
            connect_port 81
        }
    }
    real_server 10.0.0.3 80 {
        TCP_CHECK {
            connect_port 81
        }
        MISC_CHECK {
            misc_path "/bin/true hunter2"
        }
        AGENT_CHECK {
            connect_port 82
            send hunter2
        }
    }
}
"""
(SERVICE,) = compiled(TEXT).configuration.virtual_servers


def test_service_has_its_defaults_and_omits_options_that_are_off():
    settings = dict(of_service(SERVICE)[0].settings)
    expected = {"lb_algo": "wlc", "lb_kind": "DR", "quorum": "1", "passive_check": "off", "syn_challenge": "on"}
    assert expected.items() <= settings.items()
    assert settings.keys().isdisjoint({"alpha", "persistence_timeout", "persistence_granularity", "sorry_server"})


def test_equal_checks_are_listed_once_and_the_most_common_is_first():
    blocks = of_service(SERVICE)
    assert [block.keyword for block in blocks] == ["virtual_server", "TCP_CHECK", "HTTP_GET", "MISC_CHECK", "AGENT_CHECK"]
    assert dict(blocks[1].settings)["connect_port"] == "81"


def test_server_has_inherited_values_and_explicit_zeros():
    own, check = (dict(block.settings) for block in of_server(SERVICE, Endpoint("10.0.0.1", 80)))
    assert {"weight": "0", "lvs_method": "DR", "uthreshold": "100"}.items() <= own.items()
    assert {"delay_loop": "3 s", "retry": "0", "connect_timeout": "5 s", "status_code": "200-204 301"}.items() <= check.items()


def test_script_arguments_queries_and_agent_requests_are_masked():
    text = repr(of_service(SERVICE))
    assert ("/health?***" in text, "/bin/true ***" in text, "hunter2" in text) == (True, True, False)


@pytest.mark.parametrize("file", CORPUS, ids=lambda file: file.name)
def test_every_setting_of_the_corpus_is_plain_text(file):
    for service in compiled(file.read_text()).configuration.virtual_servers:
        servers = (block for real in service.real_servers for block in of_server(service, real.endpoint))
        for block in (*of_service(service), *servers):
            assert block.settings
            assert [pair for pair in block.settings if not pair[1] or ("(" in pair[1] and pair[0] != "regex")] == []
