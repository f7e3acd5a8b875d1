"""Tests of reload impact predictions. ``tests/netns/test_plan_predictions.py`` verifies them with real clients."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.fsm.check import Result
from relevo.model import Configuration, VrrpInstance, peer_compatibility
from relevo.model.configuration import Directors
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import Impact, Step, StepAction
from relevo.model.server_states import Failure
from relevo.model.snapshot import TrackerSnapshot
from relevo.model.vrrp import Authentication
from relevo.reload import impact as reload_impact
from relevo.reload.impact import checks
from relevo.reload.impact.change import ReloadContext
from relevo.reload.impact.rules import RULES
from tests.unit.web.fake_client import snapshot

HAPPENS, NOT_KNOWN, HARMLESS = Impact
FILE = """
global_defs {
  router_id A
}
vrrp_instance V {
  interface eth0
  virtual_router_id 1
  priority 100
  virtual_ipaddress { 10.0.0.1 }
}
virtual_server 10.0.0.1 80 {
  lb_algo wrr
  lb_kind NAT
  protocol TCP
  real_server 10.0.0.5 80 { weight 1
    HTTP_GET { url { path / } } }
  real_server 10.0.0.6 80 { weight 2
    HTTP_GET { url { path / } } }
}
"""
SERVICE = "[10.0.0.1]:tcp:80"
MASTER = replace(snapshot().vrrp.instances[0], name="V")
BACKUP = replace(MASTER, state="BACKUP", master_address="10.0.0.2", master_priority=150, why=Reason(ReasonKind.STARTED))


def model(text):
    return compile_text(text, "f").configuration


def situation(previous, new, running=MASTER, plane="ebpf", services=(SERVICE,)):
    return ReloadContext(previous, new, plane, {"V": running}, frozenset(services))


def predict(old, new, file=FILE, steps=(), **context):
    assert old in file
    assessed = reload_impact.settings_impact(situation(model(file), model(file.replace(old, new)), **context))
    return reload_impact.merge_consequences(assessed, steps)


def predict_one(old, new, **context):
    (consequence,) = predict(old, new, **context)
    return consequence.certainty, str(consequence.why)


# -- settings without a rule ---------------------------------------------------------------------------------------------


def with_extra_field(value):
    """Return a subclass of the value's type with one extra setting, and instances with that setting off and on."""
    kind = msgspec.defstruct("Grown", [("new_setting", bool, False)], bases=(type(value),), frozen=True, kw_only=True)
    return kind, *(kind(**msgspec.structs.asdict(value), new_setting=on) for on in (False, True))


def declarations(value):
    if isinstance(value, msgspec.Struct):
        yield value
        value = msgspec.structs.astuple(value)
    if isinstance(value, tuple):
        for part in value:
            yield from declarations(part)


def test_new_model_field_has_unknown_impact(monkeypatch):
    whole = model(FILE + "web {\n listen 127.0.0.1\n}\n")
    tried = [value for value in declarations(whole) if type(value) in RULES]
    assert len({type(value) for value in tried}) > 10
    for value in tried:
        kind, off, on = with_extra_field(value)
        monkeypatch.setitem(RULES, kind, RULES[type(value)])
        ((rule, change),) = reload_impact._changes(off, on, "", ())
        assert [(impact.certainty, impact.subjects) for impact in rule(change, situation(whole, whole))] == [
            (NOT_KNOWN, ("new_setting",))
        ]


def test_every_rule_refers_to_an_existing_field():
    assert [(kind, field) for kind, rules in RULES.items() for field in rules if field not in kind.__struct_fields__] == []


@pytest.mark.parametrize(
    ("settings", "blocks"),
    [
        (peer_compatibility.INSTANCE_SETTINGS, (VrrpInstance, Authentication)),
        (peer_compatibility.DIRECTORS_SETTINGS, (Directors,)),
    ],
)
def test_every_shared_setting_refers_to_existing_fields(settings, blocks):
    assert all(setting.fields for setting in settings)
    fields = {field for setting in settings for field in setting.fields.split()}
    assert fields <= {field for block in blocks for field in block.__struct_fields__}


def test_changed_file_content_is_assessed_by_purpose():
    same = situation(Configuration(), Configuration())
    expected = {
        "access": ReasonKind.CHANGES_ACCESS,
        "auth_hmac": ReasonKind.MUST_AGREE,
        "lvs_sync_key": ReasonKind.SYNC_MUST_AGREE,
    }
    expected |= {
        "directors_key": ReasonKind.KEYS_MUST_AGREE,
        "future purpose": ReasonKind.IMPACT_UNKNOWN,
        "web": ReasonKind.WEB_RESTARTS,
    }
    impacts = [(each.certainty, each.why.kind) for purpose in expected for each in reload_impact.file_impact(purpose, "/f", same)]
    assert impacts == [(HARMLESS if purpose == "web" else NOT_KNOWN, reason) for purpose, reason in expected.items()]


# -- virtual routers -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("line", "keyword"),
    [
        ("advert_int 5", "advert_int"),
        ("version 3", "version"),
        ("authentication { auth_type PASS\n auth_pass hush }", "auth_pass"),
        ("unicast_peer { 10.0.0.2 }", "unicast_peer"),
        ("unicast_ttl 64", "min_ttl"),
    ],
)
def test_setting_that_must_match_on_all_nodes_is_named(line, keyword):
    impact, text = predict_one("priority 100", f"priority 100\n {line}")
    assert (impact, keyword in text, "can cause split brain" in text, "hush" in text) == (NOT_KNOWN, True, True, False)


PREEMPTED = replace(MASTER, why=Reason(ReasonKind.MASTER_LOWER, ("10.0.0.2", "80")))
SCRIPT = TrackerSnapshot(kind="script", name="s", weight=9, contribution=40)
TRACKING = replace(BACKUP, priority=140, trackers=(SCRIPT,))
ENDS, PEER = Reason(ReasonKind.CONNECTIONS_END), ("10.0.0.2", "150")


@pytest.mark.parametrize(
    ("running", "new", "impact", "reason"),
    [
        (MASTER, "priority 100\n nopreempt", HARMLESS, (ReasonKind.STAYS_MASTER,)),
        (MASTER, "priority 99", NOT_KNOWN, (ReasonKind.MAY_FALL_BELOW, "99", ENDS)),
        (
            replace(MASTER, trackers=(replace(SCRIPT, contribution=-200),)),
            "priority 99",
            NOT_KNOWN,
            (ReasonKind.MAY_FALL_BELOW, "1", ENDS),
        ),
        (PREEMPTED, "priority 80", NOT_KNOWN, (ReasonKind.MAY_FALL_BELOW, "80", ENDS)),
        (PREEMPTED, "priority 79", HAPPENS, (ReasonKind.FALLS_BELOW, "10.0.0.2", "80", ENDS)),
        (BACKUP, "priority 149", HARMLESS, (ReasonKind.STAYS_BACKUP, *PEER)),
        (BACKUP, "priority 150", NOT_KNOWN, (ReasonKind.MAY_RISE_ABOVE, *PEER, ENDS)),
        (BACKUP, "priority 151", HAPPENS, (ReasonKind.RISES_ABOVE, *PEER, ENDS)),
        (BACKUP, "priority 151\n nopreempt", HARMLESS, (ReasonKind.STAYS_BACKUP, *PEER)),
        (TRACKING, "priority 120", HAPPENS, (ReasonKind.RISES_ABOVE, *PEER, ENDS)),
        (replace(TRACKING, master_priority=254), "priority 250", NOT_KNOWN, (ReasonKind.MAY_RISE_ABOVE, "10.0.0.2", "254", ENDS)),
        (replace(BACKUP, priority=1), "priority 151", HARMLESS, (ReasonKind.STAYS_BACKUP, *PEER)),
        (replace(BACKUP, priority=1), "priority 255", HAPPENS, (ReasonKind.RISES_ABOVE, *PEER, ENDS)),
        (
            replace(BACKUP, why=Reason(ReasonKind.HANDED_OVER, ("10.0.0.2",))),
            "priority 151",
            NOT_KNOWN,
            (ReasonKind.MAY_RISE_ABOVE, *PEER, ENDS),
        ),
        (replace(BACKUP, waiting="data_plane"), "priority 151", NOT_KNOWN, (ReasonKind.MAY_RISE_ABOVE, *PEER, ENDS)),
        *(
            (each, "priority 151", NOT_KNOWN, (ReasonKind.MAY_MOVE, ENDS))
            for each in (replace(BACKUP, state="FAULT"), replace(BACKUP, master_address=""), None)
        ),
        (MASTER, "priority 100\n track_interface { eth1 }", NOT_KNOWN, (ReasonKind.TRACKER_DECIDES, ENDS)),
    ],
)
def test_priority_change_is_assessed_against_known_priorities(running, new, impact, reason):
    assessed = predict("priority 100", new, running=running)[0]
    assert (assessed.certainty, assessed.why) == (impact, Reason(reason[0], reason[1:]))


# -- changes -------------------------------------------------------------------------------------------------------------


SYNCED = FILE.replace("router_id A", "lvs_sync_daemon eth0 V")
HASHED, V3 = FILE.replace("wrr", "mh"), FILE.replace("priority", "version 3\n priority")
OWN_METHOD = FILE.replace("{ weight", "{ lvs_method NAT\n weight")
SORRY = OWN_METHOD.replace("protocol", "sorry_server 10.0.0.9 80\n protocol")
LOSES, GAINS = Step(StepAction.CHANGE_QUORUM, "S", "lost", "no clients"), Step(StepAction.CHANGE_QUORUM, "S")
LEAVES = Step(StepAction.DELETE_SERVER, "R")
CHANGES = [  # the old and the new text, the context, and each consequence with its number of subjects
    ("router_id A", "router_id A\n lvs_timeouts tcp 5", {}, "1 NOT_KNOWN IMPACT_UNKNOWN"),
    ("priority 100", "priority 100\n advert_int 5", {"file": V3}, "1 HARMLESS NO_IMPACT"),
    ("vrrp_instance V", "vrrp_instance W", {}, "1 NOT_KNOWN INSTANCE_REMOVED; 1 NOT_KNOWN NEW_ROUTER"),
    ("priority 100", "priority 90", {"file": SYNCED}, "1 NOT_KNOWN MAY_FALL_BELOW 90 SYNCED_SURVIVE"),
    ("priority 100", "priority 90", {"file": SYNCED, "plane": "proxy"}, "1 NOT_KNOWN MAY_FALL_BELOW 90 CONNECTIONS_END"),
    ("priority 100", "priority 151", {"file": FILE + "vrrp_sync_group G { group { V } }", "running": BACKUP},
     "1 NOT_KNOWN MAY_RISE_ABOVE 10.0.0.2 150 CONNECTIONS_END"),
    ("NAT", "DR", {}, "2 HAPPENS METHOD_BREAKS; 2 NOT_KNOWN SERVERS_NEED DR NEEDS_ADDRESS"),
    ("NAT", "TUN", {"plane": "ipvs"}, "2 NOT_KNOWN SERVERS_NEED TUN NEEDS_TUNNEL"),
    ("NAT", "DR", {"plane": "proxy"}, "2 NOT_KNOWN SERVERS_NEED DR NEEDS_SHARED_SOURCE"),
    ("lb_kind NAT", "lb_kind DR", {"file": SORRY}, "1 NOT_KNOWN SERVERS_NEED DR NEEDS_ADDRESS"),
    ("lb_kind NAT", "lb_kind DR", {"file": SORRY.replace("protocol", "sorry_server_lvs_method NAT\nprotocol")}, ""),
    ("lb_kind NAT", "lb_kind DR", {"file": OWN_METHOD}, ""),
    ("weight 2", "weight 0", {}, "1 HARMLESS CONNECTIONS_STAY"),
    ("weight 2", "weight 0", {"services": ()}, "1 NOT_KNOWN IMPACT_UNKNOWN"),
    ("weight 2", "weight 0", {"steps": [LOSES]}, ""),
    ("weight 2", "weight 3", {"steps": [GAINS]}, "1 HAPPENS QUORUM_RETURNS; 1 HARMLESS CONNECTIONS_STAY"),
    ("weight 2", "weight 3", {"steps": [LEAVES]}, "1 HAPPENS SERVER_LEAVES; 1 HARMLESS CONNECTIONS_STAY"),
    ("weight 2", "weight 0", {"file": HASHED, "steps": [GAINS, LEAVES]}, "1 NOT_KNOWN IMPACT_UNKNOWN"),
    ("weight 2", "weight 3", {"file": HASHED, "steps": [LOSES]}, "1 HAPPENS ANOTHER_SERVER"),
    ("weight 0", "weight 2", {"file": FILE.replace("weight 2", "weight 0")}, "1 NOT_KNOWN SERVERS_NEED NAT NEEDS_ROUTE"),
    ("weight 2", "weight 3\nnotify_up /u", {"steps": [GAINS, LEAVES]}, "1 NOT_KNOWN SCRIPT_NOT_RUN; 1 HARMLESS CONNECTIONS_STAY"),
    ("{ 10.0.0.1 }", "{ 10.0.0.3 }", {}, "1 HAPPENS VIPS_REMOVED; 1 NOT_KNOWN ADDRESSES_MUST_AGREE"),
    ("wrr", "dh", {}, "1 HAPPENS ANOTHER_SERVER"),
    ("mh", "rr", {"file": HASHED}, "1 HAPPENS ANOTHER_SERVER"),
    ("wrr", "rr", {}, "1 HARMLESS CONNECTIONS_STAY"),
    ("10.0.0.6", "10.0.0.7", {}, "1 HAPPENS SERVER_LEAVES; 1 NOT_KNOWN SERVERS_NEED NAT NEEDS_ROUTE"),
    ("10.0.0.1 80", "10.0.0.1 81", {"file": OWN_METHOD.replace("lb_kind NAT", "lb_kind DR")},
     "1 HAPPENS SERVICE_ENDS; 1 NOT_KNOWN SERVERS_NEED NAT NEEDS_ROUTE"),
    ("HTTP_GET { url { path / } }", "TCP_CHECK { }", {}, "2 NOT_KNOWN UNCHECKED"),
    ("path /", "path /health", {}, ""),
]  # fmt: skip


@pytest.mark.parametrize(("old", "new", "context", "expected"), CHANGES)
def test_change_has_exactly_its_consequences(old, new, context, expected):
    def kinds(reason):
        return " ".join([ReasonKind(reason.kind).name, *map(kinds, reason.values)]) if isinstance(reason, Reason) else reason

    predicted = predict(old, new, **context)
    assert "; ".join(f"{len(each.subjects)} {each.certainty.name} {kinds(each.why)}" for each in predicted) == expected


# -- checks --------------------------------------------------------------------------------------------------------------


LOCAL = Result(Failure.LOCAL_ERROR, "no address", local=True)


def trials_of(changed_checks):
    return checks.select_trials(each.check for each in changed_checks)


def changed(old, new):
    return checks.changed_checks(model(FILE), model(FILE.replace(old, new)), other_tls_files=False)


@pytest.mark.parametrize(
    ("result", "impact", "expected"),
    [
        (Result(), HARMLESS, Reason(ReasonKind.CHECK_PASSES)),
        (Result(Failure.STATUS, "500"), HAPPENS, Reason(ReasonKind.CHECK_FAILS, (Result(Failure.STATUS, "500").reason,))),
        (LOCAL, NOT_KNOWN, Reason(ReasonKind.TRIAL_IMPOSSIBLE, (LOCAL.reason,))),
        (None, NOT_KNOWN, Reason(ReasonKind.TRIAL_TIMED_OUT)),
    ],
)
def test_trial_result_of_changed_check_is_reported(result, impact, expected):
    edited = changed("path /", "path /health")
    first, second = checks.trial_impact(edited, {trials_of(edited)[0]: result})
    down, _ = checks.trial_impact(edited, {edited[0].check: result}, [(SERVICE, edited[0].server.endpoint)])
    assert (down.certainty, down.why) == (
        (HAPPENS, Reason(ReasonKind.CHECK_PASSES_AGAIN)) if result == Result() else (impact, expected)
    )
    assert (first.certainty, first.subjects, first.why) == (impact, (f"{SERVICE} 10.0.0.5:80 HTTP_GET",), expected)
    assert (second.certainty, second.why.kind) == (NOT_KNOWN, ReasonKind.TRIAL_SKIPPED)


def test_agent_check_has_a_known_impact_only_if_the_agent_reports_a_failure():
    edited = changed("HTTP_GET { url { path / } }", "AGENT_CHECK { connect_port 82 }")
    results = {edited[0].check: Result(detail="50%"), edited[1].check: Result(Failure.AGENT_SAYS, "down")}
    weighted, down = checks.trial_impact(edited, results)
    assert (weighted.certainty, weighted.why, down.certainty) == (NOT_KNOWN, Reason(ReasonKind.AGENT_ANSWERED, ("50%",)), HAPPENS)


def test_service_with_all_trials_failing_is_reported():
    edited = changed("path /", "path /health")
    *_, last = checks.trial_impact(edited, dict.fromkeys(trials_of(edited), Result(Failure.STATUS, "500")))
    assert (last.subjects, last.why.kind) == ((SERVICE,), ReasonKind.ALL_FAIL)


def test_single_writer_expects_exactly_one_passing_trial():
    writer, replica = edited = changed("protocol TCP", "protocol TCP\nsingle_writer")
    results, down = {writer.check: Result(), replica.check: Result(Failure.STATUS)}, [(SERVICE, replica.server.endpoint)]
    assert {each.certainty for each in checks.trial_impact(edited, results, down)} == {HARMLESS}
    *_, last = checks.trial_impact(edited, dict.fromkeys(results, Result()), down)
    assert last.why.kind == ReasonKind.SEVERAL_PASS


def test_trials_exclude_scripts_and_are_limited():
    scripted = changed("HTTP_GET { url { path / } }", "MISC_CHECK { misc_path /bin/true }")
    assert trials_of(scripted) == ()
    assert {impact.why.kind for impact in checks.trial_impact(scripted, {})} == {ReasonKind.SCRIPT_NOT_RUN}
    servers = "".join(f"real_server 10.0.1.{number} 80 {{ TCP_CHECK {{ }} }}\n" for number in range(1, 200))
    assert len(trials_of(changed("protocol TCP", f"protocol TCP\n{servers}"))) == 64


def test_unchanged_checks_are_run_only_if_tls_files_change():
    secure = model(FILE.replace("HTTP_GET", "SSL_GET", 1))
    assert [len(checks.changed_checks(secure, secure, other_tls_files=other)) for other in (False, True)] == [0, 1]
