"""Lists of servers, as people and programs write them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.discovery.server_list import read_listing
from relevo.model.discovery import FoundServer, PartialAnswer

ONE, TWO = FoundServer("10.0.0.1", 80), FoundServer("2001:db8::1", 8080, 5)


@pytest.mark.parametrize(
    "text",
    [
        "10.0.0.1:80\n[2001:db8::1]:8080 5\n",
        "# web\r\n10.0.0.1:80   # the first\r\n\r\n[2001:db8::1]:8080 5",
        '["10.0.0.1:80", {"address": "2001:db8::1", "port": 8080, "weight": 5}]',
        '{"servers": ["10.0.0.1:80", {"address": "2001:db8::1", "port": "8080", "weight": 5}]}',
    ],
)
def test_lists(text):
    assert read_listing(text.encode()) == (ONE, TWO)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "latin-1"])
def test_lists_in_the_encodings_of_editors(encoding):
    assert read_listing("# Büro\r\n10.0.0.1:80\r\n[2001:db8::1]:8080 5\r\n".encode(encoding)) == (ONE, TWO)


def test_targets_of_prometheus():
    text = '[{"targets": ["10.0.0.1:80"], "labels": {"job": "web"}}, {"targets": ["10.0.0.2"]}]'
    assert read_listing(text.encode()) == (ONE, FoundServer("10.0.0.2"))


def test_an_entry_that_is_no_server_costs_that_entry_and_is_named_with_its_place():
    text = "10.0.0.1:80\n\n10.0.0.2;80\n"
    assert read_listing(text.encode()) == PartialAnswer((ONE,), "line 3: '10.0.0.2;80' is no server")
    text = '[{"targets": ["10.0.0.1:80", 5]}, "10.0.0.1:http"]'
    problem = "entry 1, target 2: 5 is no server; entry 2: '10.0.0.1:http' is no server"
    assert read_listing(text.encode()) == PartialAnswer((ONE,), problem)


def test_names_may_be_in_place_of_addresses():
    text = '[{"targets": ["web-1.example:80", "web_2"]}]'
    assert read_listing(text.encode()) == (FoundServer("web-1.example", 80), FoundServer("web_2"))


@pytest.mark.parametrize("line", ["10.0.0.3 8080", "10.0.0.3 80", "2001:db8::3 443"])
def test_a_blank_before_what_may_be_a_port_is_named(line):
    address, _, number = line.partition(" ")
    answer = read_listing(line.encode())
    assert answer.servers == (FoundServer(address, 0, int(number)),), "it was a weight in every release"
    right = f"[{address}]:{number}" if ":" in address else f"{address}:{number}"
    assert answer.problem == f"line 1: {number} is taken as the weight of {address}; write {right} if it is a port"


@pytest.mark.parametrize("line", ["10.0.0.3 100", "10.0.0.3:80 8080", "10.0.0.3:0 8080", "[2001:db8::3]:0 443"])
def test_what_can_only_be_a_weight_is_one(line):
    (server,) = read_listing(line.encode())
    assert server.weight == int(line.partition(" ")[2])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_byte_order_mark_is_no_part_of_an_address(encoding):
    assert read_listing("10.0.0.1:80\n".encode(encoding)) == (ONE,)
    assert read_listing("10.0.0.1:80  # Büro".encode("latin-1")) == (ONE,)


def test_an_empty_list_is_one_and_an_empty_text_is_half_written():
    assert read_listing(b"[]") == ()
    with pytest.raises(ValueError, match="it is empty"):
        read_listing(b" \n")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("web 1:80", "line 1: 'web' with weight 1:80 is no server"),
        ("10.0.0.300", "line 1: '10.0.0.300' is no server"),
        ("10.0.0.1:http", "is no server"),
        ("10.0.0.1:70000", "is no server"),
        ("10.0.0.1 many", "'10.0.0.1' with weight many is no server"),
        ("10.0.0.1 -1", "is no server"),
        ("[5]", "entry 1: 5 is no server"),
        ("<html>", "line 1: '<html>' is no server"),
        ("5\n" * 9, "line 1: '5' is no server; line 2: '5' is no server; line 3: '5' is no server; 6 more are odd"),
        ('{"servers": 5}', "'servers' is no list"),
        ('["10.0.0.1:80",', "Expecting value"),
        ("[" * 100_000, "lists in lists"),
    ],
)
def test_what_is_wrong(text, error):
    with pytest.raises(ValueError, match=error):
        read_listing(text.encode())


@given(st.binary(max_size=200) | st.text(alphabet='[]{}":,0123456789.abcdef \n', max_size=200).map(str.encode))
def test_anything_is_a_list_or_refused(data):
    try:
        read_listing(data)
    except ValueError:
        pass
