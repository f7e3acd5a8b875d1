from relevo.planes.memory import MemoryPlane


def test_capabilities_are_those_of_the_table():
    assert MemoryPlane().capabilities().name == "memory"
    assert "wlc" in MemoryPlane().capabilities().schedulers


async def test_a_new_plane_is_empty_and_can_be_closed():
    made = MemoryPlane()
    assert await made.observe() == []
    assert await made.connections() == []
    await made.close()
