"""The thresholds, the memory limit and the reports of a growing connection table, with small segments in plain memory."""

import errno
import struct
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from relevo.planes.ebpf import connection_table
from relevo.planes.ebpf.connection_table import BUCKET_SIZE, SEGMENT_SIZE, ConnectionTable
from relevo.planes.ebpf.layout import BUCKET_SLOTS, Bucket, Settings
from relevo.planes.interface import PlaneEvent
from tests.unit.planes.ebpf.maps import Array, Hash

BUCKETS = 2048
"""A segment of about 1 MB, which is read in two parts."""


@pytest.fixture
def host(monkeypatch):
    host = Mock(settings=Settings(), segments=Hash(), **{"memory.read.return_value": 1e9, "monotonic.return_value": 0.0})
    host.create = lambda *_: Array(BUCKET_SIZE, BUCKETS)
    host.pin = lambda _, path: Path(path).touch(exist_ok=False)
    for name in ("time", "Map", "syscall"):
        monkeypatch.setattr(connection_table, name, host)
    monkeypatch.setattr(connection_table, "AvailableMemory", lambda: host.memory)
    monkeypatch.setattr(connection_table, "SEGMENT_BUCKETS", BUCKETS)
    with closing(host.segments):
        yield host


@pytest.fixture
def table(host, tmp_path):
    with closing(host.create()) as first:
        table = ConnectionTable(tmp_path, {"buckets": first, "segments": host.segments}, host.settings)
        table.set_limit(4 * BUCKETS)
        yield table
        table.close()
    assert (table.segments, host.memory.close.call_count) == ([first], 1)


def fill(table, share):
    """Use this share of the slots in the part of the first segment that is sampled."""
    buckets = (Bucket * connection_table.SAMPLE_BUCKETS)()
    for number in range(len(buckets) * BUCKET_SLOTS):
        buckets[number // BUCKET_SLOTS].tag[number % BUCKET_SLOTS] = int((number + 1) * share) - int(number * share)
    table.segments[0].update(bytes(4), bytes(buckets))


@pytest.mark.parametrize(("share", "count"), [(0.19, 1), (0.21, 2), (1.0, 4)])
def test_table_doubles_until_a_fifth_is_used_or_it_has_reached_its_limit(host, table, share, count):
    fill(table, share)
    assert table.make_room() is None
    assert (table.bucket_count, host.settings.segment_mask, host.settings.awaits_crowding) == (
        count * BUCKETS,
        count - 1,
        count < 4,
    )
    entered = dict(struct.unpack("<II", key + value) for key, value in host.segments.values.items())
    assert entered == {number: table.segments[number].descriptor for number in range(1, count)}
    assert table.descriptors() == {str(number): descriptor for number, descriptor in entered.items()}
    assert table.events() == [PlaneEvent(f"ebpf: the connection table has grown to {count} MB")] * (count > 1)
    assert table.events() == []
    table.set_limit(1)
    assert table.max_buckets == count * BUCKETS


def test_table_is_sampled_only_after_the_programs_have_found_a_crowded_bucket(table):
    table.make_room()
    fill(table, 1.0)
    table.make_room()
    assert (table.bucket_count, table.events()) == (BUCKETS, [])


@pytest.mark.parametrize(("share", "is_problem"), [(0.39, False), (0.41, True)])
def test_growth_leaves_16_megabytes_and_is_retried_after_30_s(host, table, share, is_problem):
    needed = SEGMENT_SIZE + 16 * 2**20
    table.set_limit(2 * BUCKETS)
    fill(table, share)
    host.memory.read.return_value, host.monotonic.return_value = needed - 1, 100.0
    assert table.make_room() == 30
    cause = f"less than {round(needed / 1e6)} MB of memory is available"
    text = f"cannot grow the connection table beyond 1 MB: {cause}; new connections are dropped when it is full"
    assert table.events() == [PlaneEvent(text, subject="memory")] * is_problem
    host.memory.read.return_value, host.monotonic.return_value = needed, 129.5
    assert table.make_room() == 0.5
    host.monotonic.return_value = 130.0
    assert (table.make_room(), table.bucket_count) == (None, 2 * BUCKETS)


def test_failed_growth_removes_its_pins_and_map_entries(host, table, tmp_path):
    host.segments.update(struct.pack("<I", 1), bytes(4))
    host.segments.update_many = Mock(side_effect=OSError(errno.ENOMEM, "Out of memory"))
    fill(table, 1.0)
    assert table.make_room() == 30
    assert (list(tmp_path.glob("segments/*")), host.segments.values, host.settings.segment_mask) == ([], {}, 0)


def test_entries_of_an_added_segment_are_listed_and_counted_until_they_expire(table):
    fill(table, 0.3)
    table.make_room()
    fill(table, 0.0)
    bucket = Bucket()
    for slot, (tag, flags, expires) in enumerate([(1, 4, 101), (0, 4, 101), (1, 4, 100), (1, 2, 102), (1, 4, 103)]):
        bucket.tag[slot], bucket.slot[slot].flags, bucket.slot[slot].expires = tag, flags, expires
    table.segments[1].update(struct.pack("<I", 1500), bytes(bucket))
    assert [(number, bytes(each)) for number, each in table.buckets()] == [(BUCKETS + 1500, bytes(bucket))]
    assert bytes(table.bucket(BUCKETS + 1500)) == bytes(bucket)
    assert table.count_by_flags(100) == {4: 2, 2: 1}
