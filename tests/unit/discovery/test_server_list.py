"""Parsing of server lists, written by hand or by programs."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.discovery.server_list import parse_server_list
from relevo.model.discovery import FoundServer, PartialAnswer

ONE, TWO = FoundServer("10.0.0.1", 80), FoundServer("2001:db8::1", 8080, 5)


@pytest.mark.parametrize(
    "text",
    [
        "10.0.0.1:80\n[2001:db8::1]:8080 5\n",
        "# web\r\n10.0.0.1:80   # the first\r\n\r\n[2001:db8::1]:8080 5",
        '["10.0.0.1:80", {"address": "2001:db8::1", "port": 8080, "weight": 5}]',
        '{"servers": ["10.0.0.1:80", {"address": "2001:db8::1", "port": "8080", "weight": 5}]}',
        '[{"address": "10.0.0.1:80", "port": null}, {"address": "2001:db8::1", "port": 8080.0, "weight": 5.0}]',
        '[{"address": "10.0.0.1:80", "port": 80}, {"address": "[2001:db8::1]:8080", "weight": 5}]',
    ],
)
def test_text_and_json_formats(text):
    assert parse_server_list(text.encode()) == (ONE, TWO)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "latin-1"])
def test_common_editor_encodings(encoding):
    assert parse_server_list("# Büro\r\n10.0.0.1:80\r\n[2001:db8::1]:8080 5\r\n".encode(encoding)) == (ONE, TWO)


def test_prometheus_file_sd_targets():
    text = '[{"targets": ["10.0.0.1:80"], "labels": {"job": "web"}}, {"targets": ["10.0.0.2"]}]'
    assert parse_server_list(text.encode()) == (ONE, FoundServer("10.0.0.2"))


def test_invalid_entry_is_skipped_and_reported_with_its_position():
    text = "10.0.0.1:80\n\n10.0.0.2;80\n"
    assert parse_server_list(text.encode()) == PartialAnswer((ONE,), "line 3: invalid server '10.0.0.2;80'")
    text = '[{"targets": ["10.0.0.1:80", 5]}, "10.0.0.1:http"]'
    problem = "entry 1, target 2: invalid server 5; entry 2: invalid server '10.0.0.1:http'"
    assert parse_server_list(text.encode()) == PartialAnswer((ONE,), problem)


def test_host_names_are_accepted():
    text = '[{"targets": ["web-1.example:80", "web_2"]}]'
    assert parse_server_list(text.encode()) == (FoundServer("web-1.example", 80), FoundServer("web_2"))


@pytest.mark.parametrize("line", ["10.0.0.3 8080", "10.0.0.3 80", "2001:db8::3 443"])
def test_weight_that_looks_like_a_port_causes_a_warning(line):
    address, _, number = line.partition(" ")
    answer = parse_server_list(line.encode())
    assert answer.servers == (FoundServer(address, 0, int(number)),), "the number has been a weight in every release"
    right = f"[{address}]:{number}" if ":" in address else f"{address}:{number}"
    assert answer.problem == f"line 1: {number} is used as the weight of {address}; write {right} if it is a port"


@pytest.mark.parametrize("line", ["10.0.0.3 100", "10.0.0.3:80 8080", "10.0.0.3:0 8080", "[2001:db8::3]:0 443"])
def test_unambiguous_weight_causes_no_warning(line):
    (server,) = parse_server_list(line.encode())
    assert server.weight == int(line.partition(" ")[2])


def test_empty_json_list_is_valid_but_empty_text_is_an_error():
    assert parse_server_list(b"[]") == ()
    with pytest.raises(ValueError, match="the server list is empty"):
        parse_server_list(b" \n")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("web 1:80", "line 1: invalid server 'web' with weight 1:80"),
        ("10.0.0.300", "line 1: invalid server '10.0.0.300'"),
        ("10.0.0.1:http", "invalid server '"),
        ("10.0.0.1:70000", "invalid server '"),
        ("10.0.0.1 many", "invalid server '10.0.0.1' with weight many"),
        ("10.0.0.1 -1", "invalid server '"),
        ('[{"address": "10.0.0.1:80", "port": 81}]', "entry 1: server '10.0.0.1:80' has a second port, 81"),
        ('[{"address": "10.0.0.1", "port": 80.5}]', "entry 1: invalid server '10.0.0.1:80.5'"),
        ("- targets:\n    - 10.0.0.1:80\n  labels:\n    job: web\n", "the server list is YAML"),
        ("---\n- targets: ['10.0.0.1:80']\n", "the server list is YAML"),
        ("[5]", "entry 1: invalid server 5"),
        ("<html>", "line 1: invalid server '<html>'"),
        ("5\n" * 9, "line 1: invalid server '5'; line 2: invalid server '5'; line 3: invalid server '5'; and 6 more"),
        ('{"servers": 5}', "'servers' must be a JSON array"),
        ('["10.0.0.1:80",', "Expecting value"),
        ("[" * 100_000, "JSON is nested too deeply"),
    ],
)
def test_invalid_list_raises_with_the_cause(text, error):
    with pytest.raises(ValueError, match=error):
        parse_server_list(text.encode())


@given(st.binary(max_size=200) | st.text(alphabet='[]{}":,0123456789.abcdef \n', max_size=200).map(str.encode))
def test_arbitrary_input_is_parsed_or_raises_value_error(data):
    try:
        parse_server_list(data)
    except ValueError:
        pass
