"""Tests for ``vrrp_script``, ``track_file``, ``vrrp_track_process``, and the ``track_…`` lists."""

import msgspec
import pytest

from relevo.model import ParameterMatch, Script, Tracked, TrackerKind, TrackFile, TrackProcess, VrrpScript
from tests.unit.config.compile_shortcuts import SECURED, Like, compiled, messages, with_instance

INTERFACE, SCRIPT, FILE, PROCESS, SERVICE, BFD = TrackerKind
SERVER = "virtual_server 192.0.2.80 80 {\nprotocol TCP\nreal_server 10.0.0.1 80 {\n}\n}\n"


def tracking(body, outside="", group=""):
    """Compile one instance with ``body``. ``outside`` is declared before it."""
    sync_group = f"vrrp_sync_group G {{\ngroup {{\nVI\n}}\n{group}\n}}\n" if group else ""
    return with_instance(body, sync_group, above=SECURED + outside)


def tracked(body, outside="", group=""):
    return tracking(body, outside, group).configuration.vrrp_instances[0].tracked


def declared(body):
    """Return the trackers that ``body`` declares. The instance tracks ``chk``, so that the script is not dropped."""
    return tracking("track_script {\nchk\n}", body).configuration.trackers


def chk(body=""):
    return f'vrrp_script chk {{\nscript "/bin/chk -x 1"\n{body}\n}}\n'


# -- vrrp_script ------------------------------------------------------------------------------------------------------

PLAIN = VrrpScript(name="chk", script=Script(("/bin/chk", "-x", "1")))


@pytest.mark.parametrize(
    ("body", "changes"),
    [
        ("", {}),
        ("interval 5", {"interval_s": 5.0, "timeout_s": 5.0}),
        ("interval 5\ntimeout 2", {"interval_s": 5.0, "timeout_s": 2.0}),
        ("interval 0.25", {"interval_s": 0.25, "timeout_s": 0.25}),
        ("interval 10s\ntimeout 2sec", {"interval_s": 10.0, "timeout_s": 2.0}),
        ("interval 0", {"interval_s": 1.0, "timeout_s": 1.0}),
        ("rise 3\nfall 4", {"rise": 3, "fall": 4}),
        ("rise x\nfall 0", {"rise": 1, "fall": 1}),
        ("init_fail", {"init_fail": True}),
        ("user nobody", {"script": Script(("/bin/chk", "-x", "1"), "nobody")}),
        ("user nobody nogroup", {"script": Script(("/bin/chk", "-x", "1"), "nobody", "nogroup")}),
    ],
)
def test_vrrp_script_keywords_set_model_fields(body, changes):
    assert declared(chk(body)).scripts == (msgspec.structs.replace(PLAIN, **changes),)


def test_words_after_unquoted_command_are_ignored_as_in_keepalived():
    result = tracking("track_script {\nchk\n}", "vrrp_script chk {\nscript /usr/bin/killall -0 nginx\n}\n")
    assert result.configuration.trackers.scripts[0].script == Script(("/usr/bin/killall",))
    assert messages(result) == ["warning: '-0 nginx' after the command is ignored, as in keepalived"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("vrrp_script chk {\ninterval 1\n}", "error: vrrp_script 'chk' has no script: ignored"),
        (chk() + chk(), "error: duplicate vrrp_script 'chk': ignored"),
        (chk() + 'vrrp_script other {\nscript "/bin/other"\n}', "warning: vrrp_script 'other' is not used: it does not run"),
        (chk("interval 2.5"), "note: keepalived before 2.3 reads 2.5 as 2 s"),
    ],
)
def test_vrrp_script_problems_are_reported(text, message):
    assert message in messages(tracking("track_script {\nchk\n}", text + "\n"))


# -- track_file and vrrp_track_process --------------------------------------------------------------------------------


def test_track_file_keywords_set_model_fields():
    text = "track_file a {\nfile /run/a\n}\nvrrp_track_file b {\nfile /run/b\ninit_file 5 overwrite\n}\n"
    text += "track_file c {\nfile /c\ninit_file\n}\n"
    assert declared(text).files == (
        TrackFile(name="a", path="/run/a"),
        TrackFile(name="b", path="/run/b", init_value=5, init_overwrite=True),
        TrackFile(name="c", path="/c", init_value=0),
    )


WEB = TrackProcess(name="web", process="nginx")


@pytest.mark.parametrize(
    ("body", "changes"),
    [
        ("", {}),
        ("full_command", {"full_command": True}),
        ("param_match initial", {"match": ParameterMatch.INITIAL, "full_command": True}),
        ("param_match partial", {"match": ParameterMatch.PARTIAL, "full_command": True}),
        ("param_match", {"match": ParameterMatch.EXACT, "full_command": True}),
        ("quorum 3", {"quorum": 3}),
        ("quorum 3\nquorum_max 5", {"quorum": 3, "quorum_max": 5}),
        ("quorum_max 0", {"quorum": 0, "quorum_max": 0}),
        ("quorum 3\nquorum_max 2", {"quorum": 3}),
        ("delay 2", {"fork_delay_s": 2.0, "terminate_delay_s": 2.0}),
        ("delay 2\nfork_delay 0.5", {"fork_delay_s": 0.5, "terminate_delay_s": 2.0}),
        ("terminate_delay 3", {"terminate_delay_s": 3.0}),
    ],
)
def test_track_process_keywords_set_model_fields(body, changes):
    found = declared(f"vrrp_track_process web {{\nprocess nginx\n{body}\n}}\n").processes
    assert found == (msgspec.structs.replace(WEB, **changes),)


def test_process_parameters_imply_exact_match():
    (found,) = declared('vrrp_track_process web {\nprocess nginx -g "daemon off;"\n}\n').processes
    assert (found.parameters, found.match, found.full_command) == (("-g", "daemon off;"), ParameterMatch.EXACT, True)


# -- lists ------------------------------------------------------------------------------------------------------------

SOURCES = (
    chk("weight -20") + "track_file mode {\nfile /m\nweight 2 reverse\n}\nvrrp_track_process web {\nprocess nginx\nweight 7\n}\n"
)


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("track_script {\nchk\n}", Tracked(SCRIPT, "chk", -20)),
        ("track_script {\nchk weight 5\n}", Tracked(SCRIPT, "chk", 5)),
        ("track_script {\nchk weight 5 reverse\n}", Tracked(SCRIPT, "chk", 5, True)),
        ("track_file {\nmode\n}", Tracked(FILE, "mode", 2, True)),
        ("track_file {\nmode weight -254 noreverse\n}", Tracked(FILE, "mode", -254)),
        ("track_process {\nweb\n}", Tracked(PROCESS, "web", 7)),
        ("track_process {\nweb weight 0\n}", Tracked(PROCESS, "web")),
        ("track_virtual_server {\n192.0.2.80 80 weight -50\n}", Tracked(SERVICE, "[192.0.2.80]:tcp:80", -50)),
        ("track_virtual_server {\n192.0.2.80 80 tcp\n}", Tracked(SERVICE, "[192.0.2.80]:tcp:80")),
    ],
)
def test_track_line_uses_own_or_declared_weight(body, expected):
    assert tracked(body, SOURCES + SERVER) == (expected,)
    assert tracked("", SOURCES + SERVER, group=f"sync_group_tracking_weight\n{body}") == (expected,)


@pytest.mark.parametrize(
    ("body", "message", "expected"),
    [
        ("track_script {\nnone\n}", "error: track_script 'none' is not declared: ignored, as in keepalived", ()),
        ("track_file {\nnone\n}", "error: track_file 'none' is not declared…", ()),
        ("track_process {\nnone\n}", "error: track_process 'none' is not declared…", ()),
        ("track_virtual_server {\n192.0.2.81 80\n}", "error: virtual server '192.0.2.81 80' does not exist: ignored", ()),
        (
            "track_script {\nchk\nchk weight 1\n}",
            "warning: chk is already tracked: this line is ignored, as in keepalived",
            (Tracked(SCRIPT, "chk", -20),),
        ),
        ("track_script {\nchk wait\n}", "error: 'wait' is not a tracking option (the line is ignored)", ()),
        ("track_script {\nchk weight\n}", "error: 'weight' needs a number: ignored", ()),
        ("track_script {\nchk weight 300\n}", "error: 300 is out of range", (Tracked(SCRIPT, "chk", -20),)),
        (
            "track_script {\nchk weight 254\n}",
            "warning: the weight is outside -253..253: 253 is used",
            (Tracked(SCRIPT, "chk", 253),),
        ),
        ("track_interface {\neth0\n}", "warning: eth0 is the instance's own interface: ignored, as in keepalived", ()),
    ],
)
def test_track_list_problems_are_reported(body, message, expected):
    result = tracking(body, SOURCES + SERVER)
    assert Like(message) in messages(result)
    assert result.configuration.vrrp_instances[0].tracked == expected


# -- sync groups and owners -------------------------------------------------------------------------------------------

WEIGHTED = "track_script {\nchk\n}\ntrack_interface {\neth1 weight 5\n}\ntrack_file {\nmode\nplain\n}\ntrack_process {\nweb\n}"
PLAIN_FILE = "track_file plain {\nfile /p\n}\n"


def test_weights_apply_with_sync_group_tracking_weight():
    found = tracked(WEIGHTED, SOURCES + PLAIN_FILE, "sync_group_tracking_weight")
    assert {each.name: each.weight for each in found} == {"eth1": 5, "chk": -20, "mode": 2, "plain": 1, "web": 7}
    assert found == tracked(WEIGHTED, SOURCES + PLAIN_FILE, "global_tracking")


def test_weights_are_dropped_without_sync_group_tracking_weight():
    result = tracking(WEIGHTED, SOURCES + PLAIN_FILE, "smtp_alert off")
    found = result.configuration.vrrp_instances[0].tracked
    assert {each.name: each.weight for each in found} == {"eth1": 5, "plain": 0, "web": 7}
    assert [each.name for each in result.configuration.vrrp_instances[0].ignored_trackers] == ["chk", "mode"]
    assert [message for message in messages(result) if "sync_group_tracking_weight" in message] == [
        "warning: the line is ignored, as in keepalived: the sync group has no sync_group_tracking_weight",  # chk
        "warning: the weight applies although the sync group has no sync_group_tracking_weight: "
        "keepalived also applies it, despite logging the opposite",  # eth1
        Like("warning: the line is ignored…"),  # mode
        Like("warning: the weight is ignored…: the sync group has no sync_group_tracking_weight"),  # plain
    ]


@pytest.mark.parametrize("priority", [100, 255])
def test_reverse_in_only_the_instance_or_its_group_is_reported(priority):
    body = f"priority {priority}\ntrack_process {{\nweb weight 5 reverse\n}}"
    result = tracking(body, SOURCES, "track_process {\nweb\n}")
    assert any("only one of the lines has 'reverse'" in message for message in messages(result))


def test_address_owner_has_no_weights():
    found = tracked(f"priority 255\n{WEIGHTED}", SOURCES + PLAIN_FILE)
    assert {each.name: each.weight for each in found} == {"plain": 0}


def test_group_weight_wins_unless_instance_weight_is_0():
    group = "sync_group_tracking_weight\ntrack_script {\nchk weight 9\n}"
    assert tracked("track_script {\nchk weight 3\n}", SOURCES, group) == (Tracked(SCRIPT, "chk", 9),)
    assert tracked("track_script {\nchk weight 0\n}", SOURCES, group) == (Tracked(SCRIPT, "chk", 0),)


def test_group_weights_are_0_if_member_is_address_owner():
    result = tracking("priority 255", SOURCES, "track_script {\nchk weight 9\n}")
    assert result.configuration.vrrp_instances[0].tracked == (Tracked(SCRIPT, "chk", 0),)
    assert (
        "warning: weight 0 is used, as in keepalived: a member of the sync group is an address owner (priority 255)"
        in messages(result)
    )


@pytest.mark.parametrize(
    ("block", "line"),
    [
        ("vrrp_script late {\nscript /c\n}", "track_script {\nlate\n}"),
        ("track_file late {\nfile /p\n}", "track_file {\nlate\n}"),
        ("vrrp_track_process late {\nprocess x\n}", "track_process {\nlate\n}"),
    ],
)
def test_tracker_declared_after_use_is_ignored_with_an_error(block, line):
    above, below = with_instance(line, above=f"{block}\n"), with_instance(line, block)
    assert [len(result.configuration.vrrp_instances[0].tracked) for result in (above, below)] == [1, 0]
    assert [Like("error: … is declared after this line…") in messages(result) for result in (above, below)] == [False, True]


def test_file_check_is_ignored_if_track_file_has_no_file():
    check = "virtual_server 192.0.2.80 80 {\nreal_server 10.0.0.1 80 {\nFILE_CHECK {\ntrack_file load\n}\n}\n}\n"
    result = compiled(f"track_file load {{\nweight 2\n}}\n{check}")
    assert result.configuration.virtual_servers[0].real_servers[0].checks == ()
    assert "error: track_file 'load' does not exist: the check is ignored, as in keepalived" in messages(result)


def test_tracked_virtual_server_address_is_normalised():
    service = "virtual_server 2001:DB8:0::1 80 {\nprotocol TCP\nreal_server fd00::2 80 {\n}\n}\n"
    assert tracked("track_virtual_server {\n2001:DB8:0::1 80\n}", service) == (Tracked(SERVICE, "[2001:db8::1]:tcp:80"),)


@pytest.mark.parametrize(("line", "names"), [("", ["a"]), ("multihop", ["a", "b"]), ("source_ip 10.0.0.7", ["a", "b"])])
def test_bfd_session_with_duplicate_addresses_is_ignored(line, names):
    result = tracking("", f"bfd_instance a {{\nneighbor_ip 10.0.0.1\n}}\nbfd_instance b {{\nneighbor_ip 10.0.0.1\n{line}\n}}\n")
    assert [session.name for session in result.configuration.bfd_sessions] == names
    assert ("error: bfd_instance 'b' has the same addresses as 'a': ignored" in messages(result)) is ("b" not in names)


def test_script_weight_out_of_range_is_reported_and_used():
    result = tracking("track_script {\nchk\n}", chk("weight -300"))
    assert any("weight -300 is outside -253..253" in message for message in messages(result))
    assert result.configuration.vrrp_instances[0].tracked == (Tracked(SCRIPT, "chk", -300),)
