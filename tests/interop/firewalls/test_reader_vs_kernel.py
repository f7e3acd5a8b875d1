"""For generated rulesets and packets, every definite answer of the reader agrees with what the kernel does."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from relevo.firewall.ruleset import Ruleset
from relevo.wire.firewall.evaluate import Outcome
from tests.interop.firewalls import generated_rules
from tests.interop.firewalls.real_packets import random_case, router
from tests.scale import seeds

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("namespaces")]

PACKETS = 30
"""For each ruleset."""
OPTIONAL_FIELDS = (
    "source",
    "source_port",
    "destination",
    "destination_port",
    "state",
    "input",
    "output",
    "tcp_flags",
    "is_to_host",
)


def compare(kind: str, seed: int) -> Counter[Outcome]:
    """Ask about each packet twice: with all its fields, and with some of them unknown."""
    random = Random(seed)
    version = random.choice((4, 4, 6))
    outcomes = Counter()
    with router(version) as kernel:
        cases = [random_case(random, version, 20085 + number) for number in range(PACKETS)]
        for case in cases:
            kernel.prepare(case)
        rules = generated_rules.load(kind, version, random)
        ruleset = Ruleset()
        for case in cases:
            actual = Outcome.PASSES if kernel.passes(case) else Outcome.DROPPED
            complete = case.described()
            for packet in (complete, complete._replace(**dict.fromkeys(random.sample(OPTIONAL_FIELDS, 2)))):
                answer = ruleset.answer(packet, case.path)
                assert answer.outcome in (actual, Outcome.UNKNOWN), f"seed {seed}: {answer}\n{case}\n{packet}\n{rules}"
                assert bool(answer.rule) is (answer.outcome is not Outcome.PASSES)
                outcomes[answer.outcome] += 1
    return outcomes


@pytest.mark.parametrize("kind", ["nft", "iptables-nft", "iptables-legacy"])
def test_definite_answers_agree_with_the_kernel(kind):
    outcomes = sum((compare(kind, seed) for seed in seeds(8, 200)), Counter())
    assert outcomes[Outcome.PASSES] > outcomes.total() / 10
    assert outcomes[Outcome.DROPPED] > outcomes.total() / 20
