"""Options for QEMU without KVM."""

from typing import Final

MACHINES: Final = {
    # QEMU 7.2 can corrupt EFLAGS in cmpxchg16b (the cx16 feature), which the kernel's slab allocator uses if it is available.
    "amd64": ("qemu-system-x86_64", "-machine pc -cpu qemu64,-cx16", "ttyS0"),
    "arm64": ("qemu-system-aarch64", "-machine virt -cpu cortex-a72", "ttyAMA0"),
}
"""The emulator, its options and the console. Newer CPU models have features that are slow to emulate."""
CLOCK: Final = "-icount shift=0"
"""Each instruction advances the guest's clock by 1 ns, so slow emulation or a busy host does not trigger Relevo's timeouts."""
FASTER_KERNEL: Final = "norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests"
"""With random addresses, QEMU would translate the shared libraries again for every process."""
