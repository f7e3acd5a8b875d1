"""Which adverts an instance accepts: their TTL, source, version, interval and password."""

import pytest

from relevo.fsm.vrrp.machine import VrrpMachine
from relevo.model import Authentication, AuthenticationType, VrrpInstance
from relevo.model.vrrp import PeerLimits
from relevo.node.vrrp.build_and_check_adverts import AdvertCodec, check_advert, check_packet
from relevo.wire.vrrp import AUTH_PASS, AdvertDropReason, Envelope, encode
from tests.unit.wire.sample_messages import example

OWN, PEER, GROUP = "192.168.6.2", "192.168.6.3", "224.0.0.18"
MULTICAST = Envelope(PEER, GROUP, 255)
UNICAST = Envelope(PEER, OWN)
PASS = Authentication(AuthenticationType.PASS, "example")
SIGNED = {"secret": b"example\0", "auth_type": AUTH_PASS}


def instance(**changes):
    values = {"name": "VI_1", "interface": "eth0", "virtual_router_id": 51}
    return VrrpInstance(**values | changes)


@pytest.mark.parametrize(
    ("advert", "envelope"),
    [
        (example(2), Envelope(PEER, GROUP, 254)),
        (example(3), Envelope(PEER, GROUP, 0)),
        (example(3, addresses=("fe80::9",)), Envelope("fe80::3", "ff02::12", 254)),
    ],
)
def test_routed_multicast_advert_is_rejected(advert, envelope):
    codec = AdvertCodec(VrrpMachine(instance(version=advert.version), OWN, grouped=False), lambda: 0.0)
    data = encode(advert, envelope.source, envelope.destination)
    assert codec.decode(data, envelope) is AdvertDropReason.TTL


@pytest.mark.parametrize("envelope", [MULTICAST, Envelope(PEER, GROUP), UNICAST, Envelope(PEER, OWN, 3)])
def test_ttl_of_255_an_unknown_ttl_and_any_unicast_ttl_pass(envelope):
    assert check_packet(encode(example(2), PEER, envelope.destination), envelope) is None


def test_invalid_header_is_reported_before_the_ttl():
    assert check_packet(b"\x21", Envelope(PEER, GROUP, 254)) is AdvertDropReason.TRUNCATED


@pytest.mark.parametrize(
    ("advert", "envelope", "listener", "refusal"),
    [
        (example(2), MULTICAST, instance(), None),
        (example(3, interval_s=7.0), MULTICAST, instance(version=3), None),
        (example(2), UNICAST, instance(unicast_peers=(PEER,)), None),
        (example(2, **SIGNED), MULTICAST, instance(authentication=PASS), None),
        (example(2), Envelope(OWN, GROUP, 255), instance(), AdvertDropReason.OWN),
        (example(3), MULTICAST, instance(), AdvertDropReason.VERSION),
        (example(2), MULTICAST, instance(version=3), AdvertDropReason.VERSION),
        (example(2), UNICAST, instance(), AdvertDropReason.MULTICAST_OR_UNICAST),
        (example(2), MULTICAST, instance(unicast_peers=(PEER,)), AdvertDropReason.MULTICAST_OR_UNICAST),
        (example(2), UNICAST, instance(unicast_peers=("10.0.0.1",), check_unicast_src=True), AdvertDropReason.NOT_A_PEER),
        (example(2), Envelope(PEER, OWN, 254), instance(unicast_peers=(PEER,), peer_limits=(PeerLimits(PEER, 254),)), None),
        (
            example(2),
            Envelope(PEER, OWN, 253),
            instance(unicast_peers=(PEER,), peer_limits=(PeerLimits(PEER, 254),)),
            AdvertDropReason.TTL,
        ),
        (example(2), UNICAST, instance(unicast_peers=(PEER,), peer_limits=(PeerLimits(PEER, 254),)), None),  # UDP
        (example(2), MULTICAST, instance(authentication=PASS), AdvertDropReason.AUTHENTICATION_TYPE),
        (example(2, **SIGNED), MULTICAST, instance(), AdvertDropReason.AUTHENTICATION_TYPE),
        (
            example(2, secret=b"guessed\0", auth_type=AUTH_PASS),
            MULTICAST,
            instance(authentication=PASS),
            AdvertDropReason.AUTHENTICATION,
        ),
        (example(2, interval_s=2.0), MULTICAST, instance(), AdvertDropReason.INTERVAL),
        (example(2), MULTICAST, instance(advert_interval_s=2.0), AdvertDropReason.INTERVAL),
        (example(3), MULTICAST, instance(version=3, authentication=PASS), None),
    ],
)
def test_advert_is_accepted_only_if_it_matches_the_instance(advert, envelope, listener, refusal):
    assert check_advert(advert, envelope, listener, OWN) is refusal
