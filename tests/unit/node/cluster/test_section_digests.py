"""Nodes find the sections in which their configurations differ, without revealing secrets."""

from __future__ import annotations

from functools import cache

import pytest

from relevo.config import compile_text
from relevo.node.cluster.section_digests import SectionDigests, configuration_digests, digest_of

KEY = b"0123456789abcdef"
TEXT = """
global_defs { ; router_id lb1 ; directors 10.0.0.1 10.0.0.2 ; lvs_sync_daemon eth0 V ; }
vrrp_script S { ; script /bin/true ; }
bgp { ; daemon bird ; announce 192.0.2.1 ; }
vrrp_instance V { ; interface eth0 ; virtual_router_id 51 ; priority 150
    authentication { ; auth_type PASS ; auth_pass hush ; }
    virtual_ipaddress { ; 192.0.2.1/24 ; 192.0.2.2/24 ; }
}
virtual_server 192.0.2.1 80 { ; protocol TCP ; lb_kind DR ; lb_algo mh ; sorry_server 10.0.0.1 81
    real_server 10.0.0.11 80 { ; weight 2
        HTTP_GET { ; retry 2 ; url { ; path /health?token=one ; } ; }
        MISC_CHECK { ; misc_path "/bin/probe two" ; }
        REDIS_CHECK { ; password three ; }
    }
}
"""


@cache
def digests(text: str, with_secrets: bool = True) -> SectionDigests:
    configuration = compile_text(text.replace(";", "\n"), "test.conf").configuration
    return SectionDigests(tuple(configuration_digests(configuration, with_secrets=with_secrets).values()), with_secrets)


def differing(old: str, new: str, key: bytes = KEY) -> str:
    assert old in TEXT
    return " ".join(digests(TEXT, bool(key)).differing(digests(TEXT.replace(old, new), bool(key)).tags(key), [key]))


@pytest.mark.parametrize(
    ("old", "new", "sections"),
    [
        ("10.0.0.2", "10.0.0.2 10.0.0.3", "directors"),
        ("lb1", "lb1 ; fence_script /bin/true", "directors"),
        ("lb1", "lb1 ; lvs_timeouts tcp 5", "global_defs"),
        ("eth0 V", "eth0 V id 7", "lvs_sync_daemon"),
        ("150", "150 ; advert_int 2", "vrrp_instance"),
        ("150", "150 ; track_script { ; S ; }", "vrrp_instance"),
        ("192.0.2.2/24", "192.0.2.2/32", "virtual_ipaddress"),
        ("TCP", "TCP ; quorum 2", "virtual_server"),
        ("10.0.0.1 81", "10.0.0.9 81", "virtual_server"),
        ("weight 2", "weight 2 ; uthreshold 9", "real_server"),
        ("/health", "/healt", "checks"),
        ("TCP", "TCP ; delay_loop 7", "checks"),
        ("announce 192.0.2.1", "announce 192.0.2.0/24", "bgp"),
        ("lb1", "lb2 ; data_plane ebpf", ""),
        ("eth0", "ens3", ""),
        (" V ", " W ", ""),
        ("150", "100 ; nopreempt ; notify /bin/true", ""),
        ("192.0.2.1/24 ; 192.0.2.2/24", "192.0.2.2/24 ; 192.0.2.1/24", ""),
        ("10.0.0.1 81", "10.0.0.2 81", ""),
        ("retry 2", "retry 2 ; bindto 10.0.0.2 ; connect_timeout 5", ""),
        ("/bin/probe", "/opt/probe", ""),
    ],
)
def test_only_the_section_of_a_shared_setting_differs(old: str, new: str, sections: str) -> None:
    assert differing(old, new) == sections


@pytest.mark.parametrize("secret", ["hush", "one", "two", "three"])
def test_secret_affects_the_digests_only_with_a_key(secret: str) -> None:
    assert differing(secret, "other")
    assert not differing(secret, "other", key=b"")


def test_sync_group_on_one_node_is_a_difference() -> None:
    text = TEXT + "vrrp_instance W { ; interface eth0 ; virtual_router_id 52 ; virtual_ipaddress { ; 192.0.2.3 ; } ; } ;"
    grouped = digests(text + "vrrp_sync_group G { ; group { ; V ; W ; } ; }")
    assert digests(text).differing(grouped.tags(KEY), [KEY]) == ("vrrp_instance",)


def test_digests_of_secrets_are_sent_only_under_a_key() -> None:
    assert digests(TEXT).tags(b"") == ()
    assert set(digests(TEXT).tags(KEY)).isdisjoint(digests(TEXT).tags(b"another key"))


def test_comparison_accepts_the_secondary_key_and_other_numbers_of_sections() -> None:
    own, tags = digests(TEXT), digests(TEXT).tags(KEY)
    assert own.differing(tags[:-1], [b"new", KEY]) == own.differing((*tags, 1), [KEY]) == ()
    assert own.differing(tags, [b"new", b""]) == ("keys",)
    assert own.differing((), [KEY]) is SectionDigests().differing(tags, [KEY]) is None


def test_digests_are_stable_because_releases_compare_them() -> None:
    assert digest_of([digests(TEXT).tags(KEY)[:11]]).hex()[:16] == "e53ce90e17dd5d89"


def test_flood_protection_has_the_digest_that_0_4_0_computes() -> None:
    text = (
        "virtual_server 192.0.2.1 80 {\nprotocol TCP\nsyn_challenge above 500\nsrc_conn_cur 9\nreal_server 10.0.0.1 80 {\n}\n}\n"
    )
    computed = configuration_digests(compile_text(text, "f").configuration, with_secrets=True)
    assert computed["virtual_server"].hex()[:16] == "42217ef160ce7584"
