"""Tests of reload impact predictions. ``tests/netns/test_plan_predictions.py`` verifies them with real clients."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.fsm.check import Failure, Result
from relevo.model import Configuration, VrrpInstance, shared_settings
from relevo.model.configuration import Directors
from relevo.model.reason import Reason, Why
from relevo.model.reload_plan import Certainty, Step, StepAction
from relevo.model.vrrp import Authentication
from relevo.observe import reload_impact
from relevo.observe.reload_impact import checks
from relevo.observe.reload_impact.change import ReloadContext
from relevo.observe.reload_impact.rules import RULES
from relevo.observe.snapshot import TrackerSnapshot
from tests.unit.web.fake_client import snapshot

HAPPENS, NOT_KNOWN, HARMLESS = Certainty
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
MASTER = replace(snapshot().director.instances[0], name="V")
BACKUP = replace(MASTER, state="BACKUP", master_address="10.0.0.2", master_priority=150)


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
        (shared_settings.INSTANCE_SETTINGS, (VrrpInstance, Authentication)),
        (shared_settings.DIRECTORS_SETTINGS, (Directors,)),
    ],
)
def test_every_shared_setting_refers_to_existing_fields(settings, blocks):
    assert all(setting.fields for setting in settings)
    fields = {field for setting in settings for field in setting.fields.split()}
    assert fields <= {field for block in blocks for field in block.__struct_fields__}


def test_setting_without_rule_is_listed_as_unknown():
    (consequence,) = predict("router_id A", "router_id A\n lvs_timeouts tcp 5")
    assert (consequence.certainty, consequence.subjects) == (NOT_KNOWN, ("global_defs lvs_timeouts",))


def test_changed_file_content_is_assessed_by_purpose():
    same = situation(Configuration(), Configuration())
    purposes = ("web", "access", "auth_hmac", "future purpose")
    certainties = [impact.certainty for purpose in purposes for impact in reload_impact.file_impact(purpose, "/f", same)]
    assert certainties == [HARMLESS, NOT_KNOWN, NOT_KNOWN, NOT_KNOWN]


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
    certainty, text = predict_one("priority 100", f"priority 100\n {line}")
    assert (certainty, keyword in text, "can cause split brain" in text, "hush" in text) == (NOT_KNOWN, True, True, False)


def test_advert_interval_change_is_harmless_with_vrrp_v3():
    assert (
        predict_one("advert_int 1", "advert_int 5", file=FILE.replace("priority", "version 3\n advert_int 1\n priority"))[0]
        == HARMLESS
    )


PREEMPTED = replace(MASTER, why=Reason(Why.MASTER_LOWER, ("10.0.0.2", "80")))
TRACKING = replace(BACKUP, priority=140, trackers=(TrackerSnapshot(kind="script", name="s", weight=40, contribution=40),))


@pytest.mark.parametrize(
    ("running", "new", "certainty", "expected"),
    [
        (MASTER, "priority 200", HARMLESS, "does not move the VIPs away"),
        (MASTER, "priority 99", NOT_KNOWN, "if a backup has a priority above 99"),
        (PREEMPTED, "priority 90", NOT_KNOWN, "if a backup has a priority above 90"),
        (PREEMPTED, "priority 70", HAPPENS, "move to 10.0.0.2 (last known priority 80)"),
        (BACKUP, "priority 149", HARMLESS, "VIPs stay on 10.0.0.2"),
        (BACKUP, "priority 150", NOT_KNOWN, "may take"),
        (BACKUP, "priority 151", HAPPENS, "takes over the VIPs from 10.0.0.2 (priority 150); a failover drops established"),
        (BACKUP, "priority 151\n nopreempt", HARMLESS, "VIPs stay on"),
        (TRACKING, "priority 120", HAPPENS, "takes over the VIPs"),
        (replace(BACKUP, why=Reason(Why.HANDED_OVER, ("10.0.0.2",))), "priority 151", NOT_KNOWN, "may take"),
        (replace(BACKUP, state="FAULT"), "priority 151", NOT_KNOWN, "may move"),
    ],
)
def test_priority_change_is_assessed_against_known_priorities(running, new, certainty, expected):
    assessed, text = predict_one("priority 100", new, running=running)
    assert assessed == certainty
    assert expected in text


@pytest.mark.parametrize(("plane", "expected"), [("ebpf", "synchronised connections survive"), ("proxy", "drops established")])
def test_connections_survive_failover_only_with_sync(plane, expected):
    synced = FILE.replace("router_id A", "lvs_sync_daemon eth0 V")
    assert expected in predict_one("priority 100", "priority 90", file=synced, plane=plane)[1]


# -- services ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "needs"), [("DR", "VIP without answering ARP"), ("TUN", "tunnel"), ("FULLNAT", "all come from the node's address")]
)
def test_lb_kind_change_reports_server_requirements_once(kind, needs):
    (consequence,) = predict("lb_kind NAT", f"lb_kind {kind}", plane="ipvs")
    assert (consequence.certainty, len(consequence.subjects)) == (NOT_KNOWN, 2)
    assert needs in str(consequence.why)


def test_lb_kind_change_breaks_connections_on_ebpf():
    breaks, needs = predict("lb_kind NAT", "lb_kind DR", plane="ebpf")
    assert (breaks.certainty, breaks.why, needs.certainty) == (HAPPENS, Reason(Why.METHOD_BREAKS), NOT_KNOWN)


def test_weight_change_is_harmless_only_after_clean_dry_run():
    assert predict_one("weight 2", "weight 0")[0] == HARMLESS
    assert predict_one("weight 2", "weight 0", services=())[0] == NOT_KNOWN
    assert predict("weight 2", "weight 0", steps=[Step(StepAction.CHANGE_QUORUM, SERVICE, "lost", "no clients")]) == []
    assert predict_one("weight 2", "weight 0", file=FILE.replace("wrr", "mh"))[0] == NOT_KNOWN
    assert "route its replies to clients" in predict_one("weight 0", "weight 2", file=FILE.replace("weight 2", "weight 0"))[1]


def test_server_removal_by_harmless_settings_has_impact():
    impact = predict("weight 2", "weight 3", steps=[Step(StepAction.DELETE_SERVER, "10.0.0.6:80")])
    assert (impact[0].certainty, impact[0].subjects) == (HAPPENS, ("10.0.0.6:80",))


def test_sorry_server_gets_requirements_of_service_lb_kind():
    own = FILE.replace("{ weight", "{ lvs_method NAT\n weight").replace("protocol", "sorry_server 10.0.0.9 80\n protocol")
    assert "without answering ARP" in predict_one("lb_kind NAT", "lb_kind DR", file=own)[1]


def test_service_removal_has_impact_without_connections():
    assert [impact.certainty for impact in predict("10.0.0.1 80", "10.0.0.1 81")] == [HAPPENS, NOT_KNOWN]


# -- checks --------------------------------------------------------------------------------------------------------------


def changed(old, new):
    return checks.changed_checks(model(FILE), model(FILE.replace(old, new)), other_tls_files=False)


@pytest.mark.parametrize(
    ("result", "certainty", "expected"),
    [
        (Result(), HARMLESS, "passed"),
        (Result(Failure.STATUS, "500"), HAPPENS, "500"),
        (Result(Failure.LOCAL, "no address", local=True), NOT_KNOWN, "cannot run before the reload"),
        (None, NOT_KNOWN, "did not finish"),
    ],
)
def test_trial_result_of_changed_check_is_reported(result, certainty, expected):
    edited = changed("path /", "path /health")
    first, second = checks.trial_impact(edited, {checks.select_trials(edited)[0]: result})
    assert (first.certainty, first.subjects) == (certainty, (f"{SERVICE} 10.0.0.5:80 HTTP_GET",))
    assert expected in str(first.why)
    assert (second.certainty, second.why.kind) == (NOT_KNOWN, Why.TRIAL_SKIPPED)


def test_service_with_all_trials_failing_is_reported():
    edited = changed("path /", "path /health")
    *_, last = checks.trial_impact(edited, dict.fromkeys(checks.select_trials(edited), Result(Failure.STATUS, "500")))
    assert (last.subjects, last.why.kind) == ((SERVICE,), Why.ALL_FAIL)


def test_trials_exclude_scripts_and_are_limited():
    scripted = changed("HTTP_GET { url { path / } }", "MISC_CHECK { misc_path /bin/true }")
    assert checks.select_trials(scripted) == ()
    assert {impact.why.kind for impact in checks.trial_impact(scripted, {})} == {Why.SCRIPT_NOT_RUN}
    servers = "".join(f"real_server 10.0.1.{number} 80 {{ TCP_CHECK {{ }} }}\n" for number in range(1, 200))
    assert len(checks.select_trials(changed("protocol TCP", f"protocol TCP\n{servers}"))) == checks.MAX_TRIALS


def test_unchanged_checks_are_run_only_if_tls_files_change():
    secure = model(FILE.replace("HTTP_GET", "SSL_GET", 1))
    assert [len(checks.changed_checks(secure, secure, other_tls_files=other)) for other in (False, True)] == [0, 1]
